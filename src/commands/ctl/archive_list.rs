//! `quorate archive list`.

use super::go;
use super::print::counted;
use quorate_archive::catalog::Survey;
use quorate_archive::descent::{self, Timeline};
use quorate_archive::origin::Source;
use quorate_archive::{ArchiveLine, Bucket, BucketError, Point, names};
use quorate_base::telemetry::time_text;
use quorate_base::types::HexId;
use serde_json::{Value, json};

pub(super) struct Row {
    timeline: Timeline,
    survey: Survey,
    /// The time of the last proof, and whether it succeeded.
    proof: Option<(u64, bool)>,
    is_current: bool,
    /// The periods before and within this timeline that can't be restored.
    gaps: Vec<(Point, Point)>,
}

/// Reads the timelines in their order of descent.
pub(super) async fn read(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
) -> Result<Vec<Row>, BucketError> {
    let all = bucket.timelines().await?;
    let current = Vec::from_iter(descent::current(&all).iter().map(|it| it.line));
    let is_shown =
        |it: &&Timeline| wanted.map_or_else(|| !it.is_false_start(&all), |line| line == it.line);
    let (mut rows, mut previous) = (Vec::new(), None::<Point>);
    for timeline in all.iter().filter(is_shown) {
        let survey = bucket.survey(timeline.line).await?;
        let mut gaps = Vec::new();
        for (number, stretch) in survey.stretches.iter().enumerate() {
            let before = previous.replace(stretch.to);
            let before = before.filter(|end| number > 0 || end.unix_ms < stretch.from.unix_ms);
            gaps.extend(before.map(|end| (end, stretch.from)));
        }
        let tail = survey.stretches.last().map(|last| last.to).zip(survey.end);
        gaps.extend(tail.filter(|(last, end)| end.index > last.index));
        let proof = bucket.last_proof(timeline.line).await?;
        rows.push(Row {
            timeline: timeline.clone(),
            survey,
            proof: proof.and_then(|(object, _)| names::parse_proof(object.name())),
            is_current: current.contains(&timeline.line),
            gaps,
        });
    }
    Ok(rows)
}

impl Row {
    pub(super) fn text(&self) -> String {
        let Self {
            timeline, survey, ..
        } = self;
        let size = go::size(survey.bytes.try_into().unwrap_or(i64::MAX));
        let (bases, objects) = (
            counted(survey.bases, "base"),
            counted(survey.objects, "object"),
        );
        let mut text = format!("line {}: {bases}, {objects}, {size}\n", timeline.line);
        let gap = |(from, to): &(Point, Point)| format!("  GAP         {from} to {to}\n");
        let mut gaps = self.gaps.iter().peekable();
        for stretch in &survey.stretches {
            text.extend(gaps.next_if(|it| it.1 == stretch.from).map(gap));
            text += &format!("  restorable  {} to {}\n", stretch.from, stretch.to);
        }
        text.extend(gaps.map(gap));
        if survey.stretches.is_empty() {
            text += "  not restorable: it has no complete base\n";
        }
        text += &match self.proof {
            Some((time, true)) => format!("  proven      {}\n", time_text(time)),
            Some((time, false)) => format!("  PROOF FAILED {}\n", time_text(time)),
            None => "  never proven: run `quorate archive verify`\n".to_owned(),
        };
        text.extend(timeline.source().map(|source| match source {
            Source::Empty => "  origin      an empty cluster\n".to_owned(),
            Source::Unknown => "  origin      a cluster that already had data\n".to_owned(),
            Source::Restored(from) => {
                format!(
                    "  origin      restored from {} at revision {}\n",
                    from.line, from.revision
                )
            }
            Source::Continued { line } => format!("  origin      continues {line}\n"),
        }));
        text
    }

    pub(super) fn json(&self) -> Value {
        let Self {
            timeline, survey, ..
        } = self;
        let point = |it: Point| json!({"time": time_text(it.unix_ms), "revision": it.revision, "entry": it.index});
        let range = |from, to| json!({"from": point(from), "to": point(to)});
        let restorable = Vec::from_iter(survey.stretches.iter().map(|it| range(it.from, it.to)));
        let gaps = Vec::from_iter(self.gaps.iter().map(|it| range(it.0, it.1)));
        let proof = self
            .proof
            .map(|(time, is_proven)| json!({"time": time_text(time), "proven": is_proven}));
        json!({
            "line": timeline.line,
            "cluster": timeline.origin.as_ref().map(|it| HexId(it.cluster).to_string()),
            "origin": timeline.source(),
            "current": self.is_current,
            "bases": survey.bases,
            "objects": survey.objects,
            "bytes": survey.bytes,
            "restorable": restorable,
            "gaps": gaps,
            "proof": proof,
        })
    }
}
