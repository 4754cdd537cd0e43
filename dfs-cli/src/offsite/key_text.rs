//! Finds `NAME=value` in a key that a password field has joined, a mail has wrapped, or a word processor has quoted.

/// The last one stands for a curly quote in an encoding other than Unicode.
const SINGLE: [char; 5] = ['\'', '‘', '’', '‚', char::REPLACEMENT_CHARACTER];
const DOUBLE: [char; 4] = ['"', '“', '”', '„'];

/// The next assignment of a variable that `is_known`: the text before it, its name, and the text after `=`.
fn next(text: &str, is_known: fn(&str) -> bool) -> Option<(&str, &str, &str)> {
    text.match_indices('=').find_map(|(at, _)| {
        let head = text[..at].trim_end();
        let word = head.trim_end_matches(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
        let start = (word.len()..head.len()).find(|start| is_known(&head[*start..]))?;
        Some((&head[..start], &head[start..], &text[at + 1..]))
    })
}

/// Splits a value from the text after it. `None` if a quote stays open.
fn value(text: &str, is_known: fn(&str) -> bool) -> Option<(String, &str)> {
    let is_quote = |c| SINGLE.contains(&c) || DOUBLE.contains(&c);
    let mut rest = text.trim_start();
    if !rest.starts_with(is_quote) {
        let line = text.lines().next().unwrap_or_default();
        let line = next(line, is_known).map_or(line, |(before, ..)| before);
        return Some((shlex::split(line)?.join(" "), &text[line.len()..]));
    }
    let mut value = String::new();
    while let Some(open) = rest.chars().next().filter(|c| is_quote(*c)) {
        let own = next(rest, is_known).map_or(rest, |(before, ..)| before);
        let closing = match open {
            '\'' | '"' if own.matches(open).count() > 1 || !own.contains(['’', '”']) => {
                &[open][..]
            }
            _ if SINGLE.contains(&open) => &SINGLE,
            _ => &DOUBLE,
        };
        let (part, after) = rest[open.len_utf8()..].split_once(closing)?;
        // Only double quotes have escapes.
        value += &match open {
            '"' => shlex::split(&format!("\"{part}\""))?.concat(),
            _ => part.to_owned(),
        };
        rest = after;
        while let Some(after) = rest
            .strip_prefix('\\')
            .and_then(|rest| rest.strip_prefix(SINGLE))
        {
            value.push('\'');
            rest = after;
        }
    }
    Some((value, rest))
}

/// The variables with the lines of their values, or the number of a line whose quote stays open.
///
/// A joined key is one comment. So those in comments count too, but come first, and later ones override them.
pub(super) fn assignments(
    text: &str,
    is_known: fn(&str) -> bool,
) -> Result<Vec<(&str, Vec<String>)>, usize> {
    let (mut rest, mut plain, mut commented) = (text, Vec::new(), Vec::new());
    while let Some((before, name, after)) = next(rest, is_known) {
        let above = &text[..text.len() - rest.len() + before.len()];
        let line = above.rsplit('\n').next().unwrap_or_default().trim();
        let is_disabled = line.trim_end_matches("export").trim_end().ends_with('#');
        let found = value(after, is_known).filter(|_| !is_disabled);
        let is_comment = line.starts_with('#') || line.contains(" #");
        let Some((value, after)) = found else {
            rest = is_comment
                .then_some(after)
                .ok_or_else(|| above.split('\n').count())?;
            continue;
        };
        let margin: &[char] = if value.contains('\n') {
            &['>', ' ', '\t']
        } else {
            &[]
        };
        let lines = value.split('\n').map(|line| line.trim_matches(margin));
        let list = if is_comment {
            &mut commented
        } else {
            &mut plain
        };
        list.push((name, lines.map(str::to_owned).collect()));
        rest = after;
    }
    commented.append(&mut plain);
    Ok(commented)
}
