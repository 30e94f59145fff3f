//! The results table. Each row has a metric, machined's value, the baseline's (peer's) value, their
//! ratio, the target, and whether the target was met.

use std::fmt;

/// The rows so far, and the notes to print below them.
#[derive(Default)]
pub struct Table {
    rows: Vec<[String; 6]>,
    notes: Vec<String>,
}

impl Table {
    /// Adds a row whose target limits the ratio of our median to the peer's median.
    pub fn compare(&mut self, figure: &str, unit: &str, ours: &[f64], peer: &[f64], target: f64) {
        self.add_ratio(
            figure,
            unit,
            [ours, peer],
            format!("ratio <= {target}"),
            |ratio| ratio <= target,
        );
    }

    /// Like [`Self::compare`], but higher values are better.
    pub fn compare_at_least(
        &mut self,
        figure: &str,
        unit: &str,
        ours: &[f64],
        peer: &[f64],
        target: f64,
    ) {
        self.add_ratio(
            figure,
            unit,
            [ours, peer],
            format!("ratio >= {target}"),
            |ratio| ratio >= target,
        );
    }

    fn add_ratio(
        &mut self,
        figure: &str,
        unit: &str,
        [ours, peer]: [&[f64]; 2],
        target: String,
        is_met: impl FnOnce(f64) -> bool,
    ) {
        let (a, b) = (median(ours), median(peer));
        let ratio = a / b;
        self.rows.push([
            figure.to_owned(),
            format!("{} {unit}", number(a)),
            format!("{} {unit}", number(b)),
            format!("{ratio:.3}"),
            target,
            verdict(is_met(ratio)),
        ]);
        if ours.len() > 1 {
            self.note(format!("{figure}: each run: {ours:.2?} against {peer:.2?}"));
        }
    }

    /// Adds a row that compares the medians without a target.
    pub fn compare_without_target(&mut self, figure: &str, unit: &str, ours: &[f64], peer: &[f64]) {
        let (a, b) = (median(ours), median(peer));
        let shown = [a, b].map(|value| format!("{} {unit}", number(value)));
        let [ours, peer] = shown;
        let row = [figure.to_owned(), ours, peer, format!("{:.3}", a / b)];
        let [figure, ours, peer, ratio] = row;
        self.rows
            .push([figure, ours, peer, ratio, "-".to_owned(), "-".to_owned()]);
    }

    /// Adds a row whose target limits our worst value, shown next to the peer's worst. With few
    /// values, the worst is the p99.
    pub fn compare_worst(
        &mut self,
        figure: &str,
        unit: &str,
        ours: &[f64],
        peer: &[f64],
        target: f64,
    ) {
        let worst = |of: &[f64]| of.iter().copied().fold(f64::NAN, f64::max);
        let (a, b) = (worst(ours), worst(peer));
        self.rows.push([
            figure.to_owned(),
            format!("{} {unit}", number(a)),
            format!("{} {unit}", number(b)),
            format!("{:.3}", a / b),
            format!("<= {target} {unit}"),
            verdict(a <= target),
        ]);
        self.note(format!("{figure}: each run: {ours:.2?} against {peer:.2?}"));
    }

    /// Adds a row with the median of the per-run differences between our value and
    /// the peer's.
    pub fn compare_overhead(&mut self, figure: &str, unit: &str, ours: &[f64], peer: &[f64]) {
        let (a, b) = (median(ours), median(peer));
        let overhead: Vec<_> = ours.iter().zip(peer).map(|(a, b)| a - b).collect();
        let middle = median(&overhead);
        self.rows.push([
            figure.to_owned(),
            format!("{} {unit}", number(a)),
            format!("{} {unit}", number(b)),
            format!("{middle:+.3}"),
            "-".to_owned(),
            "-".to_owned(),
        ]);
        self.note(format!("{figure}: overhead in each run: {overhead:+.3?}"));
    }

    /// Adds a row whose target limits our median, and lists every run in a note.
    pub fn check_median(&mut self, figure: &str, unit: &str, ours: &[f64], target: f64) {
        self.check_limit(figure, unit, median(ours), target);
        self.note(format!("{figure}: each run: {ours:.2?}"));
    }

    /// Adds a row whose target limits a single value.
    pub fn check_limit(&mut self, figure: &str, unit: &str, ours: f64, target: f64) {
        self.rows.push([
            figure.to_owned(),
            format!("{} {unit}", number(ours)),
            "-".to_owned(),
            "-".to_owned(),
            format!("<= {target} {unit}"),
            verdict(ours <= target),
        ]);
    }

    /// Adds a row without a target.
    pub fn record(&mut self, figure: &str, ours: String) {
        let none = || "-".to_owned();
        self.rows
            .push([figure.to_owned(), ours, none(), none(), none(), none()]);
    }

    /// Adds a line below the table.
    pub fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = ["figure", "ours", "peer", "ratio", "target", ""].map(str::to_owned);
        let width = |column: usize| {
            let cells = self.rows.iter().chain([&head]).map(|row| row[column].len());
            cells.max().unwrap_or_default()
        };
        for row in [&head].into_iter().chain(&self.rows) {
            for (column, cell) in row.iter().enumerate().take(5) {
                write!(f, "{cell:<w$}  ", w = width(column))?;
            }
            writeln!(f, "{}", row[5])?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "{note}"))
    }
}

/// Returns the median, or NaN if there are no values.
fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => sorted[n / 2],
        n => f64::midpoint(sorted[n / 2 - 1], sorted[n / 2]),
    }
}

fn number(value: f64) -> String {
    if value < 10.0 {
        format!("{value:.3}")
    } else {
        format!("{value:.1}")
    }
}

fn verdict(met: bool) -> String {
    if met { "met" } else { "MISSED" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_marks_each_benchmark_target_as_met_or_missed() {
        let mut table = Table::default();
        table.compare("slow", "s", &[3.0, 1.0, 2.0], &[2.0], 0.6);
        table.compare("quick", "s", &[1.0], &[2.0, 4.0], 0.6);
        table.check_limit("small", "MB", 8.0, 8.0);
        table.check_limit("nothing measured", "MB", f64::NAN, 8.0);
        table.compare_worst("gap", "s", &[0.5, 1.5], &[4.0], 1.0);
        table.compare_overhead("way", "ms", &[1.1, 1.3, 9.0], &[1.0, 1.0, 1.0]);
        table.compare_overhead("long way", "ms", &[1.5], &[1.0]);
        table.compare_at_least("high rate", "MB/s", &[9.5], &[10.0], 0.9);
        table.compare_at_least("low rate", "MB/s", &[8.5], &[10.0], 0.9);
        let text = table.to_string();
        let line = |name: &str| {
            let mut lines = text.lines().filter(|line| line.starts_with(name));
            lines.next().unwrap().to_owned()
        };
        assert!(line("slow ").contains("1.000") && line("slow ").ends_with("MISSED"));
        assert!(line("quick").contains("0.333") && line("quick").ends_with("met"));
        assert!(line("gap").contains("1.500") && line("gap").ends_with("MISSED"));
        assert!(line("way").contains("+0.300") && line("way").ends_with('-'));
        assert!(line("long way").contains("+0.500") && line("long way").ends_with('-'));
        assert!(line("high rate").ends_with("met") && line("low rate").ends_with("MISSED"));
        assert!(line("small").ends_with("met"));
        assert!(line("nothing").ends_with("MISSED"));
    }
}
