//! A Docker API object whose fields are removed as they are read, so that the rest can be reported. Pure.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// The fields of an object that are not consumed yet. As in Docker, keys match in any case.
#[derive(Clone, Debug, Default)]
pub struct DockerFields {
    fields: Map<String, Value>,
    mistyped: Option<String>,
    /// The JSON pointer of the object in its document.
    pub(crate) pointer: String,
}

impl DockerFields {
    /// Wraps an object. Any other value has no fields.
    pub fn new(value: Value) -> Self {
        match value {
            Value::Object(fields) => Self {
                fields,
                ..Self::default()
            },
            _ => Self::default(),
        }
    }

    /// Wraps the value at `pointer` of a document, if it is an object.
    pub(crate) fn at(pointer: &str, value: &Value) -> Option<Self> {
        value.is_object().then(|| Self {
            pointer: pointer.to_owned(),
            ..Self::new(value.clone())
        })
    }

    /// Removes a field, and returns its value unless that is null. Of several spellings, the first that is not null counts.
    pub(crate) fn remove(&mut self, key: &str) -> Option<Value> {
        let mut found = None;
        self.fields.retain(|name, value| {
            let is_other = !name.eq_ignore_ascii_case(key);
            if !is_other && found.is_none() && !value.is_null() {
                found = Some(value.take());
            }
            is_other
        });
        found
    }

    /// Returns the JSON pointer of a field.
    pub(crate) fn pointer_to(&self, key: &str) -> String {
        format!("{}/{key}", self.pointer)
    }

    /// Returns the key as the object spells it.
    fn spelled(&self, key: &str) -> Option<String> {
        let mut keys = self.fields.keys();
        keys.find(|it| it.eq_ignore_ascii_case(key)).cloned()
    }

    /// Removes and returns a value if `read` accepts it; otherwise the value stays.
    fn take<T>(&mut self, key: &str, read: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
        let key = self.spelled(key)?;
        let value = self.fields.get(&key).filter(|it| !it.is_null())?;
        let found = read(value);
        match found {
            Some(_) => drop(self.fields.remove(&key)),
            None => self.mistyped = Some(key),
        }
        found
    }

    /// Returns whether a field is present and not null.
    pub fn has(&self, key: &str) -> bool {
        let value = self.spelled(key).and_then(|key| self.fields.get(&key));
        value.is_some_and(|it| !it.is_null())
    }

    /// Returns a field that could not be taken because its value has another type.
    pub fn mistyped(&self) -> Option<&str> {
        self.mistyped.as_deref()
    }

    /// Takes a non-empty string.
    pub fn text(&mut self, key: &str) -> Option<String> {
        let text = self.take(key, |value| value.as_str().map(str::to_owned));
        text.filter(|text| !text.is_empty())
    }

    /// Takes a boolean; absent is `false`.
    pub fn flag(&mut self, key: &str) -> bool {
        self.take(key, Value::as_bool).unwrap_or_default()
    }

    /// Takes an integer.
    pub fn number(&mut self, key: &str) -> Option<i64> {
        self.take(key, Value::as_i64)
    }

    /// Takes any number, as text.
    pub fn fraction(&mut self, key: &str) -> Option<String> {
        self.take(key, |value| value.is_number().then(|| value.to_string()))
    }

    /// Takes a list of strings; absent is empty.
    pub fn texts(&mut self, key: &str) -> Vec<String> {
        let texts = self.take(key, |value| {
            let texts = value.as_array()?.iter();
            texts
                .map(|text| text.as_str().map(str::to_owned))
                .collect::<Option<_>>()
        });
        texts.unwrap_or_default()
    }

    /// Takes a map of strings; absent is empty.
    pub fn table(&mut self, key: &str) -> BTreeMap<String, String> {
        let table = self.take(key, |value| {
            let entries = value.as_object()?.iter();
            entries
                .map(|(name, text)| Some((name.clone(), text.as_str()?.to_owned())))
                .collect::<Option<_>>()
        });
        table.unwrap_or_default()
    }

    /// Takes an object, if present.
    pub fn object(&mut self, key: &str) -> Option<Self> {
        let pointer = self.pointer_to(key);
        self.take(key, |value| Self::at(&pointer, value))
    }

    /// Takes an object; absent is empty.
    pub fn below(&mut self, key: &str) -> Self {
        self.object(key).unwrap_or_default()
    }

    /// A list of lists of texts, each joined by `separator`; absent is empty.
    pub fn joined(&mut self, key: &str, separator: &str) -> Vec<String> {
        let lists = self.take(key, |value| {
            serde_json::from_value::<Vec<Vec<String>>>(value.clone()).ok()
        });
        let lists = lists.into_iter().flatten();
        lists.map(|list| list.join(separator)).collect()
    }

    /// Takes a list of objects; absent is empty.
    pub fn items(&mut self, key: &str) -> Vec<Self> {
        let pointer = self.pointer_to(key);
        let items = self.take(key, |value| {
            let item = |(at, item)| Self::at(&format!("{pointer}/{at}"), item);
            value.as_array()?.iter().enumerate().map(item).collect()
        });
        items.unwrap_or_default()
    }

    /// Discards fields that have no meaning for the reader.
    pub fn forget(&mut self, keys: &[&str]) {
        for key in keys {
            self.take(key, |_| Some(()));
        }
    }

    /// Returns the remaining fields that are set.
    pub fn rest(self) -> impl Iterator<Item = (String, Value)> {
        self.fields.into_iter().filter(|(_, value)| is_set(value))
    }
}

/// Returns whether a value is set. Docker writes unset values as null, false, zero or empty.
pub(crate) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => items.iter().any(is_set),
        Value::Object(map) => map.values().any(is_set),
    }
}

/// Returns the part of a request that its model has read, with Docker's spelling of the keys and without nulls.
pub(crate) fn known_part(request: &Value, model: &Value) -> Value {
    match (request, model) {
        (Value::Object(written), Value::Object(known)) => {
            let fields = known.iter().filter_map(|(key, known)| {
                let other_case = || {
                    written
                        .iter()
                        .find(|it| it.0.eq_ignore_ascii_case(key))
                        .map(|it| it.1)
                };
                let value = written
                    .get(key)
                    .or_else(other_case)
                    .filter(|it| !it.is_null())?;
                Some((key.clone(), known_part(value, known)))
            });
            Value::Object(fields.collect())
        }
        (Value::Array(written), Value::Array(known)) => written
            .iter()
            .zip(known)
            .map(|(it, known)| known_part(it, known))
            .collect(),
        _ => model.clone(),
    }
}
