//! The values of `--format`.

use std::str::FromStr;

use skep_proto::template::{Template, TemplateError};

/// The output format of a list or an object.
#[derive(Clone, Debug, PartialEq, Default)]
pub enum Format {
    /// A human-readable table.
    #[default]
    Table,
    /// In a list, one JSON line per object with the template fields, like Docker's `{{json .}}`.
    Json,
    /// One JSON array of objects with stable lower-case keys and raw, untruncated values.
    Array,
    /// One line per object, rendered by a Go template.
    Template(Template),
    /// A table with headings, rendered by a template whose cells are separated by tabs.
    TableOf(Template),
}

impl Format {
    /// Returns whether the template mentions `field`, so that unused fields need not be computed.
    pub fn asks_for(&self, field: &str) -> bool {
        match self {
            Self::Table | Self::Json | Self::Array => false,
            Self::Template(template) | Self::TableOf(template) => template.text().contains(field),
        }
    }
}

impl FromStr for Format {
    type Err = TemplateError;

    /// Parses `table`, `json`, `array`, `table TEMPLATE` or a template.
    fn from_str(text: &str) -> Result<Self, TemplateError> {
        match text.trim() {
            "table" => return Ok(Self::Table),
            "json" => return Ok(Self::Json),
            "array" => return Ok(Self::Array),
            _ => {}
        }
        if let Some(rest) = text.strip_prefix("table ") {
            return Template::read(rest.trim_start()).map(Self::TableOf);
        }
        if !text.contains("{{") {
            return Err(TemplateError {
                line: 1,
                column: 1,
                message: format!(
                    "\"{text}\" names no field: expected table, json, array, or a template such as {{{{.ID}}}} or \
                     'table {{{{.ID}}}}\\t{{{{.Name}}}}'"
                ),
            });
        }
        Template::read(text).map(Self::Template)
    }
}
