//! The columns of a list, and the width of its cells.

use std::io;

/// Length of an id in a table.
const SHORT_ID: usize = 12;
/// Maximum length of a message in a table.
const SHORT_TEXT: usize = 60;
/// Maximum length of a reason in a table.
const SHORT_REASON: usize = 160;
/// On a terminal, a reason gets half of the width but at least this many characters, so that a row fits in two lines.
const MIN_REASON: usize = 40;

/// A column: its heading and a function that renders a cell. The `Width` says whether to truncate.
pub type Column<T> = (&'static str, fn(&T, Width) -> String);

/// The columns and template fields of a list.
pub struct ListLayout<T: 'static> {
    /// The table's columns.
    pub columns: &'static [Column<T>],
    /// Docker's other fields, available to templates. They override columns of the same name.
    pub fields: &'static [Column<T>],
}

impl<T: 'static> ListLayout<T> {
    /// Returns the columns, then the fields; later entries take precedence.
    pub(super) fn all(&self) -> impl Iterator<Item = &'static Column<T>> + use<T> {
        self.columns.iter().chain(self.fields)
    }
}

impl<T: 'static> From<&'static [Column<T>]> for ListLayout<T> {
    fn from(columns: &'static [Column<T>]) -> Self {
        let fields = &[];
        Self { columns, fields }
    }
}

/// How cells are truncated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Width {
    /// Ids and messages are truncated.
    Short,
    /// Like `Short`, on a terminal with this many columns; reasons are truncated further.
    Terminal(u16),
    /// Nothing is truncated.
    Whole,
}

impl Width {
    /// Returns an id, shortened unless the width is `Whole`.
    pub fn id(self, id: &str) -> String {
        self.cut(id, SHORT_ID, "")
    }

    /// Returns an image name, without its digest unless the width is `Whole`.
    pub fn image(self, image: &str) -> String {
        let name = image.split_once('@').map(|(name, _)| name);
        let name = name.filter(|_| self != Self::Whole);
        name.unwrap_or(image).to_owned()
    }

    /// Returns a message on one line, truncated unless the width is `Whole`.
    pub fn text(self, text: &str) -> String {
        self.cut(&text.replace('\n', " "), SHORT_TEXT, "…")
    }

    /// Returns a failure reason on one line. Its limit is higher than a message's, because the next step is at its end.
    pub fn reason(self, text: &str) -> String {
        let max = match self {
            Self::Terminal(columns) => usize::from(columns / 2).clamp(MIN_REASON, SHORT_REASON),
            Self::Short | Self::Whole => SHORT_REASON,
        };
        self.cut(&text.replace('\n', " "), max, "…")
    }

    fn cut(self, text: &str, max: usize, mark: &str) -> String {
        if self == Self::Whole || text.chars().count() <= max {
            return text.to_owned();
        }
        let kept = max - mark.chars().count();
        text.chars().take(kept).chain(mark.chars()).collect()
    }
}

/// Returns the rows and columns of the user's terminal, or 24 by 80 if unknown.
pub(crate) fn terminal_size() -> (u16, u16) {
    let found = rustix::termios::tcgetwinsize(io::stdout());
    let found = found.or_else(|_| rustix::termios::tcgetwinsize(io::stdin()));
    match found {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row, size.ws_col),
        _ => (24, 80),
    }
}
