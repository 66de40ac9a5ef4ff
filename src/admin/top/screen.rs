//! Lays out a frame (one sample of console data) as lines of text.

use std::iter;

use super::columns::{align_right, cut_end, cut_middle};
use crate::admin::sample::frame::{
    Frame, Headline, Panel, Point, Row, Stat, Topic, bytes, count, microseconds, percent, share,
};
use crate::base::terminal::{break_line, width_of};

const PANEL_GAP_COLUMNS: usize = 3;
/// The minimum width per panel for a side-by-side layout.
const MIN_PANEL_WIDTH: usize = 38;
/// The minimum width of the name column. Other columns are dropped to preserve it.
const MIN_NAME_WIDTH: usize = 18;
const BAR_WIDTH: usize = 16;
const CHART_LABEL_WIDTH: usize = 20;
const CHARTS: [Chart; 6] = [
    Chart::Other("Ops/s", |point| Some(point.operations), count),
    Chart::Latency("p99", 1),
    Chart::Other("Memory", |point| Some(point.memory_bytes), bytes),
    Chart::Other("Hits", |point| point.hit_rate, percent),
    Chart::Latency("p50", 0),
    Chart::Latency("p99.9", 2),
];
const MIN_HEIGHT_FOR_ALL_CHARTS: usize = 30;
const MIN_HEIGHT_FOR_FULL_LAYOUT: usize = 48;
/// The rows of members or shards that take priority over captions. Most groups have three members.
const MIN_NODE_ROWS: usize = 3;
const SPARKLINE_CHARS: [char; 7] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇'];

/// A chart's label and values.
#[derive(Clone, Copy)]
enum Chart {
    /// With the index in `Point::latency_us`.
    Latency(&'static str, usize),
    Other(&'static str, fn(&Point) -> Option<f64>, fn(f64) -> String),
}

/// A text style. Each value is the parameter of the terminal's SGR escape sequence for that style.
#[derive(Clone, Copy)]
pub(super) enum Style {
    Plain = 0,
    Bold = 1,
    Faint = 2,
    Alarm = 31,
    Accent = 36,
}

#[derive(Clone, Default)]
pub(super) struct Line(Vec<(Style, String)>);

impl Line {
    pub(super) fn of(style: Style, text: impl Into<String>) -> Line {
        Line::default().and(style, text)
    }

    fn and(mut self, style: Style, text: impl Into<String>) -> Line {
        self.0.push((style, text.into()));
        self
    }

    /// Breaks the last part at spaces, and indents its further lines by the width of the other parts.
    fn wrap(mut self, width: usize) -> Vec<Line> {
        let Some((style, text)) = self.0.pop() else { return vec![self] };
        let indent = self.width();
        let starts = iter::once(self).chain(iter::repeat(Line::of(Style::Plain, " ".repeat(indent))));
        starts
            .zip(break_line(&text, width.saturating_sub(indent)))
            .map(|(start, text)| start.and(style, text))
            .collect()
    }

    fn width(&self) -> usize {
        self.0.iter().map(|(_, text)| width_of(text)).sum()
    }

    /// Truncates or pads the line to exactly `width` columns.
    fn fit_to_width(mut self, mut width: usize) -> Line {
        for (_, text) in &mut self.0 {
            *text = cut_end(text, width);
            width = width.saturating_sub(width_of(text));
        }
        self.and(Style::Plain, " ".repeat(width))
    }

    pub(super) fn plain(&self) -> String {
        self.0.iter().map(|(_, text)| text.as_str()).collect::<String>().trim_end().to_owned()
    }

    pub(super) fn styled(&self) -> String {
        self.0.iter().map(|(style, text)| format!("\x1b[0;{}m{text}", *style as u8)).collect::<Vec<_>>().concat()
    }
}

/// The space available to the tables.
#[derive(Clone, Copy)]
struct Layout {
    /// The maximum number of rows in the tables of groups, transfers, members, shards and replicas.
    nodes: usize,
    /// The maximum number of rows in the other tables.
    ranks: usize,
    /// Whether to omit blank lines, and put each title on the same line as its column headings if it fits.
    is_compact: bool,
    /// Whether to omit a caption that would need a line of its own.
    omits_long_captions: bool,
}

/// Renders a frame as at most `height` lines of `width` columns. If it does not fit, the ranked tables (hot keys,
/// clients and so on) shrink first, then the others. A caption is never cut, but is omitted as the last resort.
pub(super) fn draw(frame: &Frame, status: Line, width: usize, height: usize) -> Vec<Line> {
    let is_compact = height < MIN_HEIGHT_FOR_FULL_LAYOUT;
    let mut lines = Line::of(Style::Bold, "Basalt  ").and(Style::Plain, frame.summary.join(" · ")).wrap(width);
    lines.extend(status.wrap(width));
    lines.extend(frame.problems.iter().flat_map(|it| wrap(Style::Alarm, &format!("{} {}", it.text, it.remedy), width)));
    lines.extend(frame.group.iter().chain(&frame.cluster).flat_map(|each| headline(each, width)));
    lines.extend(stats(&frame.stats, width));
    lines.extend((!is_compact).then(Line::default));
    let charts = if height < MIN_HEIGHT_FOR_ALL_CHARTS { &CHARTS[..2] } else { &CHARTS };
    for row in charts.chunks(panels_per_row(width)) {
        lines.extend(side_by_side(row, width, |each, width| chart(frame, *each, width)));
    }
    let room = height.saturating_sub(lines.len());
    let longest = frame.panels.iter().map(|(_, panel)| panel.rows.len()).max().unwrap_or(0).min(room);
    let mut body = Vec::new();
    for layout in layouts(longest, is_compact) {
        body = panels(frame, width, layout);
        if body.len() <= room {
            break;
        }
    }
    lines.into_iter().chain(body).take(height).map(|line| line.fit_to_width(width)).collect()
}

/// Returns the layouts for tables of up to `longest` rows, the best first.
fn layouts(longest: usize, is_compact: bool) -> impl Iterator<Item = Layout> {
    let fewer_ranks = (3..=longest).rev().map(move |rows| (longest, rows));
    let limits = fewer_ranks.chain((1..=longest).rev().map(|rows| (rows, rows.min(2))));
    let min_nodes = longest.min(MIN_NODE_ROWS);
    let with_captions = limits.clone().filter(move |(nodes, _)| *nodes >= min_nodes).chain([(min_nodes, 1)]);
    let layout = move |(nodes, ranks), omits_long_captions| Layout { nodes, ranks, is_compact, omits_long_captions };
    with_captions.map(move |rows| layout(rows, false)).chain(limits.map(move |rows| layout(rows, true)))
}

fn headline(headline: &Headline, width: usize) -> impl Iterator<Item = Line> {
    let style = if headline.is_alarming { Style::Alarm } else { Style::Bold };
    wrap(style, &headline.text, width).into_iter().chain(wrap(Style::Alarm, &headline.problem, width))
}

/// Breaks `text` into lines at spaces. An empty text takes no line.
fn wrap(style: Style, text: &str, width: usize) -> Vec<Line> {
    if text.is_empty() { Vec::new() } else { Line::of(style, text).wrap(width) }
}

fn panels_per_row(width: usize) -> usize {
    if width >= 2 * MIN_PANEL_WIDTH + PANEL_GAP_COLUMNS { 2 } else { 1 }
}

fn stats(figures: &[Stat], width: usize) -> Vec<Line> {
    let block = |figure: &Stat| {
        let line = Line::of(Style::Plain, format!("{:12} ", figure.label));
        vec![line.and(Style::Bold, format!("{:9}", figure.value)).and(Style::Faint, &figure.detail)]
    };
    let across = ((width + PANEL_GAP_COLUMNS) / (MIN_PANEL_WIDTH + PANEL_GAP_COLUMNS)).clamp(1, 3);
    figures.chunks(across).flat_map(|row| side_by_side(row, width, |figure, _| block(figure))).collect()
}

fn chart(frame: &Frame, chart: Chart, width: usize) -> Vec<Line> {
    let (Chart::Latency(name, _) | Chart::Other(name, ..)) = chart;
    let label = Line::of(Style::Plain, format!("{name:7}"));
    if matches!(chart, Chart::Latency(..)) && !frame.latency_problem.is_empty() {
        return label.and(Style::Faint, &frame.latency_problem).wrap(width);
    }
    let points = &frame.history[frame.history.len().saturating_sub(width.saturating_sub(CHART_LABEL_WIDTH))..];
    let values = points.iter().map(|point| match chart {
        Chart::Latency(_, rank) => point.latency_us.map(|bounds| bounds[rank] as f64),
        Chart::Other(_, value, _) => value(point),
    });
    let peak = values.clone().flatten().fold(0.0, f64::max);
    let level = |value| SPARKLINE_CHARS[(share(value, peak) * (SPARKLINE_CHARS.len() - 1) as f64).round() as usize];
    let marks: String = values.map(|value| value.map_or(' ', level)).collect();
    let peak = if let Chart::Other(.., format) = chart { format(peak) } else { microseconds(peak) };
    vec![label.and(Style::Faint, format!("max {peak}")).fit_to_width(CHART_LABEL_WIDTH).and(Style::Accent, marks)]
}

fn panels(frame: &Frame, width: usize, layout: Layout) -> Vec<Line> {
    let mut lines = Vec::new();
    // The prefixes need the whole width.
    let runs = frame.panels.chunk_by(|a, b| a.0 != Topic::Prefixes && b.0 != Topic::Prefixes);
    for row in runs.flat_map(|run| run.chunks(panels_per_row(width))) {
        lines.extend((!layout.is_compact).then(Line::default));
        lines.extend(side_by_side(row, width, |(topic, panel), width| table(*topic, panel, width, layout)));
    }
    lines
}

fn side_by_side<T>(items: &[T], width: usize, draw: impl Fn(&T, usize) -> Vec<Line>) -> Vec<Line> {
    let each = (width + PANEL_GAP_COLUMNS) / items.len() - PANEL_GAP_COLUMNS;
    let blocks: Vec<Vec<Line>> = items.iter().map(|item| draw(item, each)).collect();
    let line = |at: usize| {
        let parts = blocks.iter().map(|block| block.get(at).cloned().unwrap_or_default().fit_to_width(each).0);
        Line(parts.collect::<Vec<_>>().join(&(Style::Plain, " ".repeat(PANEL_GAP_COLUMNS))))
    };
    (0..blocks.iter().map(Vec::len).max().unwrap_or(0)).map(line).collect()
}

fn table(topic: Topic, panel: &Panel, width: usize, layout: Layout) -> Vec<Line> {
    let title = Line::of(Style::Bold, topic.title());
    if panel.rows.is_empty() {
        return [title].into_iter().chain(wrap(Style::Faint, &panel.note, width)).collect();
    }
    let lists_nodes =
        matches!(topic, Topic::Groups | Topic::Transfers | Topic::Members | Topic::Shards | Topic::Replication);
    let max_rows = if lists_nodes { layout.nodes } else { layout.ranks };
    let rows = &panel.rows[..panel.rows.len().min(max_rows)];
    let hidden =
        if rows.len() < panel.rows.len() { format!("{}/{} ", rows.len(), panel.rows.len()) } else { String::new() };
    let head = Row { cells: topic.columns().iter().map(|&name| name.into()).collect(), ..Row::default() };
    let cell = |row: &Row, at: usize| match row.depth {
        depth @ 1.. if at == 0 => format!("{}└ {}", "  ".repeat(depth - 1), row.cells[0]),
        _ => row.cells[at].clone(),
    };
    let widest = |at| rows.iter().chain([&head]).map(|row| width_of(&cell(row, at))).max().unwrap_or(0);
    let mut columns: Vec<(usize, usize)> = (1..head.cells.len()).map(|at| (at, widest(at) + 2)).collect();
    let left = |columns: &[(usize, usize)]| width.saturating_sub(columns.iter().map(|column| column.1).sum());
    let needed = widest(0).min(MIN_NAME_WIDTH);
    while columns.len() > 1 && left(&columns) < needed.max(topic.title().len() + hidden.len() + 2) {
        columns.remove(0);
    }
    let room = left(&columns);
    let bar_width =
        if rows.iter().any(|row| row.bar.is_some()) { room.saturating_sub(needed + 1).min(BAR_WIDTH) } else { 0 };
    let finish = |start: Line, row: &Row, style| {
        columns
            .iter()
            .fold(start.fit_to_width(room), |line, &(at, width)| line.and(style, align_right(&row.cells[at], width)))
    };
    let title = title.and(Style::Faint, format!("  {hidden}"));
    let captioned = title.clone().and(Style::Faint, &panel.note);
    let mut lines = if layout.is_compact && captioned.width() <= room {
        vec![finish(captioned, &head, Style::Faint)]
    } else if layout.omits_long_captions {
        vec![finish(title, &head, Style::Faint)]
    } else {
        let headings = finish(Line::of(Style::Faint, cell(&head, 0)), &head, Style::Faint);
        captioned.wrap(width).into_iter().chain([headings]).collect()
    };
    let lists_keys = matches!(topic, Topic::Prefixes | Topic::HotKeys | Topic::LargestKeys);
    let cut = if lists_keys { cut_middle } else { cut_end };
    let name_width = room - bar_width - bar_width.min(1);
    lines.extend(rows.iter().map(|row| {
        let style = if row.is_alarming { Style::Alarm } else { Style::Plain };
        let filled = (row.bar.unwrap_or(0.0) * bar_width as f64).round() as usize;
        let track = if row.bar.is_some() { "·" } else { " " };
        let name = Line::of(style, cut(&cell(row, 0), name_width)).fit_to_width(room - bar_width);
        finish(
            name.and(Style::Accent, "━".repeat(filled))
                .and(Style::Faint, track.repeat(bar_width.saturating_sub(filled))),
            row,
            style,
        )
    }));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_for(names: [&str; 2], width: usize) -> Vec<String> {
        let row = |name| Row::new([name, "1", "2", "3", "4", "5", "6"].map(String::from)).with_bar(1.0, 2.0);
        let panel = Panel { note: String::new(), rows: names.map(row).into() };
        let layout = Layout { nodes: 2, ranks: 2, is_compact: true, omits_long_captions: true };
        table(Topic::Prefixes, &panel, width, layout).iter().map(Line::plain).collect()
    }

    #[test]
    fn wide_and_combining_characters_keep_the_columns_aligned() {
        for width in 6..130 {
            for line in lines_for([&"用".repeat(20), &"e\u{301}".repeat(30)], width) {
                assert_eq!(line.replace('用', "xx").replace('\u{301}', "").chars().count(), width, "{line}");
            }
        }
    }

    #[test]
    fn captions_are_whole_at_80_columns_until_the_rows_need_their_lines() {
        let panel = |topic: Topic| {
            let row = Row { cells: vec!["1".to_owned(); topic.columns().len()], ..Row::default() };
            (
                topic,
                Panel { note: "manual run 20 min ago (until HOTKEYS RESET), by traffic".into(), rows: vec![row; 8] },
            )
        };
        let panels = [Topic::Shards, Topic::Replication, Topic::Prefixes, Topic::HotKeys, Topic::Clients].map(panel);
        let frame = Frame { summary: vec!["a fact of the node".into(); 5], panels: panels.into(), ..Frame::default() };
        for (height, captions) in [(usize::MAX, 5), (40, 5), (24, 5), (14, 0)] {
            let lines = draw(&frame, Line::default(), 80, height);
            let text = lines.iter().map(Line::plain).collect::<Vec<_>>().join("\n");
            assert!(!text.contains('…') && text.contains("Hot keys"), "{text}");
            assert_eq!(["manual", "traffic"].map(|word| text.matches(word).count()), [captions; 2], "{text}");
        }
    }

    #[test]
    fn prefixes_with_a_long_stem_show_their_ends() {
        let [products, users] = ["products:*", "users:*"].map(|family| "com.example.".repeat(9) + family);
        let lines = lines_for([&products, &users], 80);
        assert!(lines[1].starts_with("com.") && lines[1].contains("products:*"), "{lines:?}");
        assert!(lines[2].contains("users:*"), "{lines:?}");
    }
}
