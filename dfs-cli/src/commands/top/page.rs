//! Renders an overview as tables. Their columns have fixed widths, so that a live view holds
//! still.

use crate::shared::{
    snapshots::local,
    text::{count, printable, span, user_name},
};
use console::measure_text_width;
use dfs_host::settings::show_bytes;
use dfs_proto::activity::{
    DirectoryLoad, Load, MinionLoad, MountLoad, Overview, Rates, UserLoad, Waiting,
};
use std::time::Duration;

/// The headings and widths of the figures. A table has the first few of them.
const COLUMNS: [(&str, usize); 6] = [
    ("OPS/S", 7),
    ("READ/S", 9),
    ("WRITE/S", 9),
    ("LATENCY", 8),
    ("WAITING", 11),
    ("UNSENT", 9),
];

/// A narrow screen loses figures before names get less room than this.
const NAME_WIDTH_MIN: usize = 16;

/// The room for a page, in characters.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) rows: usize,
    pub(super) columns: usize,
}

impl Size {
    /// The size of a file or pipe.
    pub(super) const UNLIMITED: Size = Size {
        rows: usize::MAX,
        columns: usize::MAX,
    };
}

/// A name and its figures.
type Row = (String, Vec<String>);

/// Renders the busiest rows of each table that fit in `size`.
pub(super) fn render(overview: &Overview, size: Size) -> String {
    let mut mounts: Vec<Row> = overview.mounts.iter().map(mount).collect();
    if mounts.len() > 1 {
        mounts.insert(0, ("all".to_owned(), rates(overview.total)));
    }
    let minions = overview.minions.iter().map(minion).collect();
    let directories = overview.directories.iter().map(directory).collect();
    let mut tables = vec![
        ("MOUNT", 6, mounts),
        ("MINION", 5, minions),
        ("DIRECTORY", 4, directories),
    ];
    if !overview.users.is_empty() {
        tables.push(("USER", 3, overview.users.iter().map(user).collect()));
    }
    // The title takes one line, and each table a blank line and its headings.
    let room = size.rows.saturating_sub(1 + 2 * tables.len());
    let wanted = Vec::from_iter(tables.iter().map(|(_, _, rows)| rows.len()));
    let shares = share(room, &wanted);
    let mut page = format!(
        "{}: {}, {}\n",
        local(overview.now),
        count(overview.mounts.len() as u64, "mount"),
        count(overview.minions.len() as u64, "minion"),
    );
    for ((name, figures, rows), shown) in tables.into_iter().zip(shares) {
        let name = match rows.len() - shown {
            0 => name.to_owned(),
            hidden => format!("{name} ({hidden} more)"),
        };
        let headings = COLUMNS[..figures]
            .iter()
            .map(|(text, _)| (*text).to_owned());
        page.push('\n');
        for row in [&(name, headings.collect())]
            .into_iter()
            .chain(&rows[..shown])
        {
            page += &line(row, figures, size.columns);
        }
    }
    page
}

/// The text that replaces the page while no master answers.
pub(super) fn outage(why: &str) -> String {
    format!("no master answers; retrying\n{}", printable(why.as_bytes()))
}

/// Divides lines evenly among tables. A short table leaves its rest to the others.
fn share(mut room: usize, wanted: &[usize]) -> Vec<usize> {
    let mut shares = vec![0; wanted.len()];
    while room > 0 && shares != wanted {
        for (share, wanted) in shares.iter_mut().zip(wanted) {
            if room > 0 && *share < *wanted {
                *share += 1;
                room -= 1;
            }
        }
    }
    shares
}

/// Formats a row of a table with this many figures. The name comes last.
fn line((name, cells): &Row, figures: usize, columns: usize) -> String {
    let mut line = String::new();
    let mut left = columns.saturating_sub(1);
    for (index, &(_, width)) in COLUMNS[..figures].iter().enumerate() {
        if left <= width + NAME_WIDTH_MIN {
            break;
        }
        let cell = cells.get(index).map_or("-", String::as_str);
        line += &format!("{cell:>width$} ");
        left -= width + 1;
    }
    format!("{line} {}\n", shortened(name, left))
}

/// Removes the middle of a long name, because hosts differ at the start and paths at the end.
fn shortened(name: &str, width: usize) -> String {
    if measure_text_width(name) <= width {
        return name.to_owned();
    }
    let head = console::truncate_str(name, width / 3, "");
    let room = width.saturating_sub(measure_text_width(&head) + 1);
    let tails = name.char_indices().rev().map(|(at, _)| &name[at..]);
    let fitting = tails
        .take(room)
        .take_while(|tail| measure_text_width(tail) <= room);
    format!("{head}…{}", fitting.last().unwrap_or_default())
}

fn mount(mount: &MountLoad) -> Row {
    let place = mount.purpose.strip_prefix("mount of ");
    let name = format!("{}:{}", mount.host, place.unwrap_or(&mount.purpose));
    sender(&name, mount.load)
}

fn minion(minion: &MinionLoad) -> Row {
    sender(
        &format!("{} on {}", minion.minion, minion.host),
        minion.load,
    )
}

fn sender(name: &str, load: Option<Load>) -> Row {
    let name = printable(name.as_bytes());
    let Some(load) = load else {
        return (format!("{name} (no report)"), Vec::new());
    };
    let mut cells = rates(load.rates);
    cells.extend([waiting(load.waiting), show_bytes(load.waiting.unsent_bytes)]);
    (name, cells)
}

fn directory(directory: &DirectoryLoad) -> Row {
    let name = match &directory.path {
        Some(path) => printable(path),
        None => format!("inode {}", directory.directory),
    };
    (name, rates(directory.rates))
}

/// `ann: python3, 4121 on node7 (12 mounts)`.
fn user(user: &UserLoad) -> Row {
    let process = user.process.as_ref();
    let process = process.map_or(String::new(), |(pid, name)| format!(": {name}, {pid}"));
    let (name, mounts) = (user_name(user.uid), count(user.mounts, "mount"));
    let name = format!("{name}{process} on {} ({mounts})", user.host);
    (printable(name.as_bytes()), rates(user.rates))
}

fn rates(rates: Rates) -> Vec<String> {
    let operations = rates.operations_per_s;
    let decimals = usize::from(operations > 0.0 && operations < 10.0);
    vec![
        format!("{operations:.decimals$}"),
        show_bytes(rates.read_bytes_per_s),
        show_bytes(rates.written_bytes_per_s),
        match rates.latency {
            None => "-".to_owned(),
            // Mounts do not time cache hits.
            Some(Duration::ZERO) => "cached".to_owned(),
            Some(mean) => duration(mean),
        },
    ]
}

/// `3`, or `3 (12.0 s)` once the oldest operation has waited for a second.
fn waiting(waiting: Waiting) -> String {
    match waiting.longest.as_secs() {
        0 => waiting.operations.to_string(),
        _ => format!("{} ({})", waiting.operations, duration(waiting.longest)),
    }
}

fn duration(time: Duration) -> String {
    match time.as_micros() {
        micros @ 0..1000 => format!("{micros} µs"),
        micros @ 1000..100_000 => format!("{:.1} ms", micros as f64 / 1000.0),
        micros => span(u64::try_from(micros / 1000).unwrap_or(u64::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::id::{InodeId, MinionId, SessionId};

    fn overview() -> Overview {
        let rates = Rates {
            operations_per_s: 1200.0,
            read_bytes_per_s: 0,
            written_bytes_per_s: 3 << 20,
            latency: Some(Duration::from_micros(1500)),
        };
        let waiting = Waiting {
            operations: 3,
            longest: Duration::from_secs(12),
            unsent_bytes: 2048,
        };
        let directory = |inode| DirectoryLoad {
            directory: InodeId(inode),
            path: (inode > 1).then(|| format!("/{}/{inode}", "写真".repeat(30)).into()),
            rates,
        };
        Overview {
            mounts: vec![MountLoad {
                session: SessionId(1),
                host: "a\x1b[2J".to_owned(),
                purpose: "mount of /mnt\n".to_owned(),
                load: Some(Load { rates, waiting }),
            }],
            minions: vec![MinionLoad {
                minion: MinionId(2),
                host: "beta".to_owned(),
                load: None,
            }],
            directories: (1..=9).map(directory).collect(),
            ..Overview::default()
        }
    }

    #[test]
    fn the_page_escapes_names_and_marks_omissions() {
        let (rows, columns) = (11, 80);
        let expected = r": 1 mount, 1 minion

  OPS/S    READ/S   WRITE/S  LATENCY     WAITING    UNSENT  MOUNT
   1200       0 B  3.00 MiB   1.5 ms  3 (12.0 s)  2.00 KiB  a\x1b[2J:/mnt\n

  OPS/S    READ/S   WRITE/S  LATENCY     WAITING  MINION
      -         -         -        -           -  2 on beta (no report)

  OPS/S    READ/S   WRITE/S  LATENCY  DIRECTORY (7 more)
   1200       0 B  3.00 MiB   1.5 ms  inode 1
   1200       0 B  3.00 MiB   1.5 ms  /写真写真写真…真写真写真写真写真写真写真/2
";
        assert_eq!(
            render(&overview(), Size { rows, columns }),
            local(overview().now) + expected
        );
    }

    #[test]
    fn the_tables_fit_every_screen() {
        for columns in 0..130 {
            let rows = columns % 20;
            let page = render(&overview(), Size { rows, columns });
            assert_eq!(page.lines().count(), rows.clamp(7, 18));
            let widest = page.lines().skip(1).map(measure_text_width).max();
            assert!(widest <= Some(columns.max(2)), "{columns}: {page}");
        }
    }
}
