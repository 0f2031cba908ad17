//! Runs `import --dry-run`, which reads the whole file and needs no cluster.

use super::bad_rows::BadRows;
use super::expected::Expected;
use super::input::Offset;
use super::point::{Point, Points, excerpt, shortened};
use super::progress::{Progress, counted, print_line};
use super::repeats::Repeats;

const SHOWN_POINTS: u64 = 3;
const SHOWN_METADATA_CHARS: usize = 500;

pub(super) fn run(points: Points, offset: &Offset, bad_rows: Option<&BadRows>) -> anyhow::Result<()> {
    let mut points = Expected::default().enforce(points);
    if let Some(bad_rows) = bad_rows {
        points = bad_rows.divert(points);
    }
    let (mut progress, mut repeats) = (Progress::start("read"), Repeats::default());
    for point in points {
        let point = point?;
        if progress.points() < SHOWN_POINTS {
            print_line(&describe(&point));
        }
        repeats.observe(&point);
        progress.advance(1, offset.percent());
    }
    if let Some(bad_rows) = bad_rows {
        bad_rows.finish(progress.points())?;
    }
    progress.finish(&repeats.summary());
    print_line("dry run: nothing was written, and the points were not checked against a collection");
    Ok(())
}

fn describe(point: &Point) -> String {
    let metadata =
        point.metadata.as_ref().map_or("no metadata", |json| json.get()).replace(['\r', '\n', '\t'], "");
    let partition =
        point.partition.as_ref().map(|name| format!("partition {:?}, ", excerpt(name))).unwrap_or_default();
    format!(
        "{}: {partition}id {:?}, {}, {}",
        point.location,
        excerpt(&point.id),
        counted(point.vector.len() as u64, "dimension"),
        shortened(&metadata, SHOWN_METADATA_CHARS)
    )
}
