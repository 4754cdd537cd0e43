//! Divides a rectangle into the tiles of a treemap.

/// The left and top edge, the width and the height.
pub(crate) type Tile = [f64; 4];

/// One tile for each positive size, with an area in proportion to it. Sizes come largest first.
///
/// Each step cuts the longer side, near the middle of the sizes, so that most tiles are roughly square.
pub(crate) fn tiles(sizes: &[f64], [x, y, width, height]: Tile) -> Vec<Tile> {
    if sizes.len() < 2 {
        return vec![[x, y, width, height]; sizes.len()];
    }
    let (total, mut first, mut count) = (sizes.iter().sum::<f64>(), sizes[0], 1);
    while count + 1 < sizes.len() && first + sizes[count] / 2.0 < total / 2.0 {
        (first, count) = (first + sizes[count], count + 1);
    }
    let (wide, high) = (width * first / total, height * first / total);
    let (one, other) = match width >= height {
        true => ([x, y, wide, height], [x + wide, y, width - wide, height]),
        false => ([x, y, width, high], [x, y + high, width, height - high]),
    };
    [tiles(&sizes[..count], one), tiles(&sizes[count..], other)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiles_have_their_share_of_the_area_and_do_not_overlap() {
        let sizes = [400.0, 300.0, 100.0, 100.0, 60.0, 39.0, 1.0];
        let all = tiles(&sizes, [0.0, 0.0, 50.0, 20.0]);
        assert_eq!(all.len(), sizes.len());
        for (index, [x, y, width, height]) in all.iter().enumerate() {
            assert!((width * height - sizes[index]).abs() < 1e-6);
            assert!(x + width < 50.001 && y + height < 20.001);
            for [left, top, ..] in &all[index + 1..] {
                assert!(left + 1e-6 > x + width || top + 1e-6 > y + height);
            }
        }
    }
}
