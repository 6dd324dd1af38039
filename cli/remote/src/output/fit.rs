//! Fits tables and text into the width of a terminal. Pure.
//!
//! A table that is too wide gives up, in this order: spacing and empty columns, the columns of long texts, which move
//! below their rows, the ends of images and commands, the least useful columns, and then any other column, which also
//! moves below its row. Names and IDs are never cut, because users copy them.

use super::escape;

const WIDE_GAP: u8 = 3;
const NARROW_GAP: u8 = 2;
/// The columns with sentences.
const TEXTS: [&str; 4] = ["ERROR", "NOTE", "MESSAGE", "REASON"];
/// The columns whose start says enough, and how much of it stays.
const CUTTABLE: [&str; 4] = ["IMAGE", "DIGEST", "COMMAND", "CREATED BY"];
const MIN_CUT: usize = 18;
/// The columns that may be left out, the least useful first.
const OPTIONAL: [&str; 6] = [
    "COMMAND",
    "MODE",
    "CREATED",
    "ADDRESS",
    "ENGINE VERSION",
    "IMAGE",
];
/// The columns that say which object a row is about, and how it is.
const ESSENTIAL: [&str; 5] = ["NAME", "NAMES", "HOSTNAME", "STATUS", "REPOSITORY"];

/// One column of a table, with escaped cells.
pub(super) struct Cells {
    pub(super) heading: &'static str,
    pub(super) cells: Vec<String>,
}

impl Cells {
    fn width(&self) -> usize {
        let widths = self.cells.iter().map(|cell| cell.chars().count());
        widths.fold(self.heading.len(), usize::max)
    }

    fn min_width(&self) -> usize {
        if CUTTABLE.contains(&self.heading) {
            self.width().min(MIN_CUT)
        } else {
            self.width()
        }
    }

    fn cut(&mut self, width: usize) {
        for cell in self
            .cells
            .iter_mut()
            .filter(|cell| cell.chars().count() > width)
        {
            *cell = cell.chars().take(width - 1).chain(['…']).collect();
        }
    }
}

/// How a table is shown.
pub(super) struct Arrangement {
    pub(super) columns: Vec<Cells>,
    pub(super) gap: u8,
    /// The columns whose cells are shown below their rows.
    pub(super) below: Vec<Cells>,
}

impl Arrangement {
    pub(super) fn whole(columns: Vec<Cells>) -> Self {
        Self {
            columns,
            gap: WIDE_GAP,
            below: Vec::new(),
        }
    }

    fn width(&self, of: fn(&Cells) -> usize) -> usize {
        let gaps = usize::from(self.gap) * self.columns.len().saturating_sub(1);
        self.columns.iter().map(of).sum::<usize>() + gaps
    }

    /// Makes the table at most `max` wide, unless its essential columns alone are wider.
    pub(super) fn fit(&mut self, max: usize) {
        if self.width(Cells::width) <= max {
            return;
        }
        self.gap = NARROW_GAP;
        let is_blank =
            |column: &Cells| !column.cells.is_empty() && column.cells.iter().all(String::is_empty);
        self.columns.retain(|column| !is_blank(column));
        if self.width(Cells::width) > max {
            self.below.extend(
                self.columns
                    .extract_if(.., |column| TEXTS.contains(&column.heading)),
            );
        }

        for heading in OPTIONAL {
            if self.width(Cells::min_width) > max {
                self.columns.retain(|column| column.heading != heading);
            }
        }
        while self.width(Cells::min_width) > max {
            let may_move = |column: &Cells| !ESSENTIAL.contains(&column.heading);
            match self.columns.iter().rposition(may_move) {
                Some(index) if index > 0 => self.below.insert(0, self.columns.remove(index)),
                _ => break,
            }
        }

        let mut excess = self.width(Cells::width).saturating_sub(max);
        for column in &mut self.columns {
            let cut = excess.min(column.width() - column.min_width());
            if cut > 0 {
                column.cut(column.width() - cut);
                excess -= cut;
            }
        }
    }

    /// Returns the lines that follow a row.
    pub(super) fn lines_below(&self, row: usize, max: usize) -> Vec<String> {
        let mut lines = Vec::new();
        for column in &self.below {
            if let Some(cell) = column.cells.get(row).filter(|cell| !cell.is_empty()) {
                let text = format!("{}: {cell}", column.heading.to_lowercase());
                lines.extend(wrapped(&text, "  ", max));
            }
        }
        lines
    }
}

/// Breaks `text` between words into lines that start with `indent` and have at most `max` characters, unless a word is longer.
pub(crate) fn wrapped(text: &str, indent: &str, max: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in escape::inline(text).split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < max => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(format!("{indent}{word}")),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use crate::output::{Column, Width, table};

    const NAME: &str = "shop_checkout-worker.12";
    const ERROR: &str =
        "no suitable node: insufficient memory on 2 nodes; max replicas per node on 1 node";
    const COLUMNS: &[Column<()>] = &[
        ("ID", |(), _| "0123456789ab".to_owned()),
        ("NAME", |(), _| NAME.to_owned()),
        ("IMAGE", |(), _| {
            "registry.example.test/shop/checkout:1.2.3".to_owned()
        }),
        ("NODE", |(), _| "node-1".to_owned()),
        ("CURRENT STATE", |(), _| "Pending 10 minutes ago".to_owned()),
        ("ERROR", |(), width| width.reason(ERROR)),
        ("PORTS", |(), _| String::new()),
    ];

    #[test]
    fn a_table_fits_the_terminal_and_keeps_names_and_errors() {
        for columns in [40, 60, 80, 100, 132, 250] {
            let text = table(&[(), ()], COLUMNS, Width::Terminal(columns));
            let widest = text.lines().map(|line| line.chars().count()).max();
            assert!(widest <= Some(columns.into()), "{columns}:\n{text}");

            let words = Vec::from_iter(text.split_whitespace()).join(" ");
            for kept in [NAME, ERROR, "0123456789ab", "node-1"] {
                assert_eq!(words.matches(kept).count(), 2, "{columns}:\n{text}");
            }
        }
    }

    #[test]
    fn a_pipe_and_a_wide_terminal_get_the_whole_table() {
        let piped = table(&[()], COLUMNS, Width::Short);
        assert!(piped.lines().next().unwrap().ends_with("PORTS") && piped.contains(":1.2.3"));
        assert_eq!(table(&[()], COLUMNS, Width::Terminal(250)), piped);
    }
}
