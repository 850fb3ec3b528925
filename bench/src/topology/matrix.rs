//! A topology from a matrix of round trips, as a spreadsheet saves it.

use std::collections::BTreeSet;

use super::{
    limits::{MATRIX_VOTERS_MAX, SITES_MAX},
    spec::{Link, Site, Timing, Topology},
};

const EXAMPLE: &str = "expected a header with the sites after an empty cell, such as `,Oslo,Rome,Lima`, and a row for each, such as `Oslo,0,38,210`";

/// The line number of a row, and its cells.
type Row = (u64, Vec<String>);

/// The first site is the home site, and each has as many members as the others.
pub(super) fn parse(name: &str, bytes: &[u8]) -> Result<Topology, String> {
    let text = decode(bytes);
    let tables = b",;\t".map(|separator| table(&text, separator));
    let (_, rows) = tables.into_iter().flatten().max_by_key(|(named, _)| *named).ok_or(EXAMPLE)?;
    let (names, rows) = (&rows[0].1[1..], &rows[1..]);
    if names.len() > SITES_MAX {
        return Err(format!("expected at most {SITES_MAX} sites, got {}", names.len()));
    }
    let times = round_trips(names, rows)?;
    let (ids, mut links, mut longest) = (site_ids(names), Vec::new(), 0.0_f64);
    for a in 0..names.len() {
        for b in a + 1..names.len() {
            let ms = match (times[a][b], times[b][a]) {
                (Some(there), Some(back)) => f64::midpoint(there, back),
                (there, back) => there.or(back).ok_or_else(|| {
                    format!("the round trip between `{}` and `{}` is missing", names[a], names[b])
                })?,
            };
            longest = longest.max(ms);
            links.push(Link::between([ids[a].clone(), ids[b].clone()], ms));
        }
    }
    let voters = (names.len() - usize::from(names.len().is_multiple_of(2))).min(MATRIX_VOTERS_MAX);
    let site = |(at, name)| Site { name, nodes: u32::from(at < voters), gateways: 1, members: 1 };
    Ok(Topology {
        name: name.to_owned(),
        source: "A matrix of round trips".into(),
        timing: Timing::for_round_trip(longest),
        home: ids[0].clone(),
        sites: ids.into_iter().enumerate().map(site).collect(),
        links,
        changes: Vec::new(),
    })
}

/// UTF-16 with a byte-order mark, UTF-8, or else Latin-1.
fn decode(bytes: &[u8]) -> String {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le_lossy(rest),
        [0xfe, 0xff, rest @ ..] => String::from_utf16be_lossy(rest),
        _ => str::from_utf8(bytes)
            .map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned),
    };
    text.trim_start_matches('\u{feff}').to_owned()
}

/// The rows from the header on, and how many of them begin with a site of the header. The header is the row for which those are most.
fn table(text: &str, separator: u8) -> Option<(usize, Vec<Row>)> {
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    let mut rows: Vec<Row> = Vec::new();
    for record in reader.records().flatten() {
        let mut cells: Vec<String> =
            record.iter().map(|cell| cell.replace(char::is_control, " ").trim().to_owned()).collect();
        while cells.pop_if(|cell| cell.is_empty()).is_some() {}
        if !cells.is_empty() {
            rows.push((record.position().map_or(0, csv::Position::line), cells));
        }
    }
    let is_number = |cell: &String| matches!(milliseconds(cell), Ok(Some(_)));
    let from = |header: usize| {
        let rows = &rows[header..rows.len().min(header + 2 * SITES_MAX)];
        let indent = |(_, cells): &Row| cells.iter().take_while(|cell| cell.is_empty()).count();
        let indent = rows[1..].iter().take(2).map(indent).min()?;
        let cut = |(line, cells): &Row| {
            Some((*line, cells.get(indent..).filter(|rest| !rest.is_empty())?.to_vec()))
        };
        let rows: Vec<Row> = [cut(&rows[0])?].into_iter().chain(rows[1..].iter().filter_map(cut)).collect();
        let names = Some(&rows[0].1[1..]).filter(|names| names.len() > 1 && !names.iter().any(is_number))?;
        let named = rows[1..].iter().filter(|(_, cells)| position(names, &cells[0]).is_some()).count();
        (named > 0).then_some((named, rows))
    };
    (0..rows.len()).rev().filter_map(from).max_by_key(|(named, _)| *named)
}

fn position(names: &[String], name: &str) -> Option<usize> {
    names.iter().position(|known| !name.is_empty() && known.to_lowercase() == name.to_lowercase())
}

/// The milliseconds from each site to each, where the matrix has them.
fn round_trips(names: &[String], rows: &[Row]) -> Result<Vec<Vec<Option<f64>>>, String> {
    for (at, name) in names.iter().enumerate() {
        if position(names, name) != Some(at) {
            return Err(format!("site {} of the header needs a name of its own, got `{name}`", at + 1));
        }
    }
    let (mut times, mut seen) = (vec![vec![None; names.len()]; names.len()], BTreeSet::new());
    // A row without a name has the units.
    for (line, cells) in rows.iter().filter(|(_, cells)| !cells[0].is_empty()) {
        // What follows the matrix is a note or a sum.
        if seen.len() == names.len() {
            break;
        }
        let from = position(names, &cells[0]).ok_or_else(|| {
            format!("line {line}: `{}` is not in the header, which has {}", cells[0], names.join(", "))
        })?;
        if !seen.insert(from) {
            return Err(format!("line {line}: `{}` has a row already", cells[0]));
        }
        if cells.len() > names.len() + 1 {
            return Err(format!(
                "line {line}: expected {} round trips, got {}; if a comma separates them, write a decimal point",
                names.len(),
                cells.len() - 1
            ));
        }
        for (to, cell) in cells[1..].iter().enumerate().filter(|(to, _)| *to != from) {
            times[from][to] = milliseconds(cell).map_err(|()| {
                format!(
                    "line {line}, column `{}`: expected milliseconds, such as 38.5, got `{cell}`",
                    names[to]
                )
            })?;
        }
    }
    Ok(times)
}

/// `None` for an empty cell.
fn milliseconds(cell: &str) -> Result<Option<f64>, ()> {
    let number = cell.strip_suffix("ms").unwrap_or(cell).trim();
    if ["", "-", "–"].contains(&number) {
        return Ok(None);
    }
    // This comma could be a decimal sign, or group thousands.
    if matches!(number.as_bytes(), [b'1'..=b'9', b',', _, _, _]) {
        return Err(());
    }
    // With both signs, the first one groups thousands.
    let number = match (number.find('.'), number.find(',')) {
        (Some(point), Some(comma)) if point < comma => number.replace('.', "").replace(',', "."),
        (Some(_), Some(_)) => number.replace(',', ""),
        _ => number.replace(',', "."),
    };
    number.parse().ok().filter(|ms: &f64| ms.is_finite() && *ms >= 0.0).map(Some).ok_or(())
}

/// Names that are safe in paths and in the servers' settings.
fn site_ids(names: &[String]) -> Vec<String> {
    let mut ids: Vec<String> = Vec::new();
    for (at, name) in names.iter().enumerate() {
        let words = name.split(|sign: char| !sign.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        let id = words.collect::<Vec<_>>().join("-").to_lowercase();
        ids.push(if id.is_empty() || ids.contains(&id) { format!("site-{}", at + 1) } else { id });
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(bytes: &[u8]) -> Result<Vec<f64>, String> {
        Ok(parse("m", bytes)?.links.iter().filter_map(|link| link.round_trip_ms).collect())
    }

    #[test]
    fn a_matrix_is_read_however_it_was_saved() {
        let plain = ",Oslo,Rome,São Paulo\nOslo,0,38.5,210\nRome,38.5,0,190\nSão Paulo,210,190,0\n";
        let semicolons = plain.replace(',', ";").replace('.', ",");
        let utf16 = format!("\u{feff}{}", plain.replace(',', "\t"));
        for bytes in [
            plain.into(),
            format!("\u{feff}{}", plain.replace('\n', "\r\n")).into_bytes(),
            plain.replace('\n', "\r").into_bytes(),
            plain.replace("38.5", "\"38,5\"").into_bytes(),
            plain.replace("38.5", " 38.5 ms ").into_bytes(),
            plain.replace('\n', ",,\n").into_bytes(),
            format!("sep=;\n{semicolons}").into_bytes(),
            format!("Round trips, in ms, March;;;\n;;;\n{semicolons};;;\nSource: ping\n").into_bytes(),
            plain.replacen('\n', "\n,ms,ms,ms\n", 1).into_bytes(),
            format!("from,{}", &plain[1..]).into_bytes(),
            plain.lines().flat_map(|line| format!(",{line}\n").into_bytes()).collect(),
            plain.chars().map(|sign| sign as u8).collect(),
            utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            ",Oslo,Rome,Lima\nOslo,-,38.5,210\nRome,,,190\n".into(),
            ",Oslo,Rome,Lima\nlima,200,190\nOslo,0,38,220\nRome,39\n".into(),
        ] {
            assert_eq!(times(&bytes), Ok(vec![38.5, 210.0, 190.0]), "{}", String::from_utf8_lossy(&bytes));
        }
        let topology = parse("m", plain.as_bytes()).unwrap();
        let sites = Vec::from_iter(topology.sites.iter().map(|site| (site.name.as_str(), site.nodes)));
        assert_eq!(sites, [("oslo", 1), ("rome", 1), ("s-o-paulo", 1)]);
        assert_eq!((topology.home.as_str(), topology.timing), ("oslo", Timing::Wan));
    }

    #[test]
    fn an_even_number_of_sites_has_an_odd_number_of_nodes() {
        let nodes = |text: &str| {
            Vec::from_iter(parse("m", text.as_bytes()).unwrap().sites.iter().map(|site| site.nodes))
        };
        assert_eq!(nodes(",a,b\na,0,1\n"), [1, 0]);
        assert_eq!(nodes(",a,b,c,d\na,0,1,1,1\nb,,,1,1\nc,,,,1\n"), [1, 1, 1, 0]);
    }

    #[test]
    fn a_bad_matrix_is_refused_with_the_place_and_the_remedy() {
        for (text, expected) in [
            ("", "expected a header"),
            ("a,b,c\n0,38,9\n38,0,7\n9,7,0\n", "expected a header"),
            (",a,b\na,0,far\n", "line 2, column `b`: expected milliseconds"),
            (",a,b\na,0,-3\n", "line 2, column `b`: expected milliseconds"),
            (";a;b\na;0;1,200\n", "such as 38.5, got `1,200`"),
            (",a,b\na,0,NaN\n", "line 2, column `b`: expected milliseconds"),
            (",a,b\na,0,3,5\n", "line 2: expected 2 round trips, got 3"),
            (",a,b,c\na,0,1,2\nx,1,0,2\n", "line 3: `x` is not in the header, which has a, b, c"),
            (",a,b,c\na,0,1,2\na,0,1,2\n", "line 3: `a` has a row already"),
            (",a,b,c\na,0,1,2\n", "between `b` and `c` is missing"),
            (",a,A\na,0,1\n", "site 2 of the header needs a name of its own"),
        ] {
            let error = times(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
