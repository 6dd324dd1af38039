//! An object of Docker's from which is taken what is understood, so that what is left can be told. Pure.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// What is left of an object.
#[derive(Clone, Debug, Default)]
pub struct Taken(Map<String, Value>);

impl Taken {
    /// Nothing is taken yet. What is no object has nothing.
    pub fn new(value: Value) -> Self {
        match value {
            Value::Object(map) => Self(map),
            _ => Self::default(),
        }
    }

    /// Takes a value if `read` understands it; what it does not stays.
    fn take<T>(&mut self, key: &str, read: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
        let found = read(self.0.get(key)?)?;
        self.0.remove(key);
        Some(found)
    }

    /// A text that says something.
    pub fn text(&mut self, key: &str) -> Option<String> {
        let text = self.take(key, |value| value.as_str().map(str::to_owned));
        text.filter(|text| !text.is_empty())
    }

    /// Whether it is set; absent is not.
    pub fn flag(&mut self, key: &str) -> bool {
        self.take(key, Value::as_bool).unwrap_or_default()
    }

    /// A whole number.
    pub fn number(&mut self, key: &str) -> Option<i64> {
        self.take(key, Value::as_i64)
    }

    /// A number above zero, which is Docker's word for "not set".
    pub fn positive(&mut self, key: &str) -> Option<i64> {
        self.number(key).filter(|number| *number > 0)
    }

    /// Any number, as it is written.
    pub fn fraction(&mut self, key: &str) -> Option<String> {
        self.take(key, |value| value.is_number().then(|| value.to_string()))
    }

    /// A list of texts; absent is empty.
    pub fn texts(&mut self, key: &str) -> Vec<String> {
        let texts = self.take(key, |value| {
            let texts = value.as_array()?.iter();
            texts
                .map(|text| text.as_str().map(str::to_owned))
                .collect::<Option<_>>()
        });
        texts.unwrap_or_default()
    }

    /// Texts by name; absent is empty.
    pub fn table(&mut self, key: &str) -> BTreeMap<String, String> {
        let table = self.take(key, |value| {
            let entries = value.as_object()?.iter();
            entries
                .map(|(name, text)| Some((name.clone(), text.as_str()?.to_owned())))
                .collect::<Option<_>>()
        });
        table.unwrap_or_default()
    }

    /// An object, if it is there.
    pub fn object(&mut self, key: &str) -> Option<Self> {
        self.take(key, |value| value.as_object().cloned().map(Self))
    }

    /// An object; absent is an empty one.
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

    /// A list of objects; absent is empty.
    pub fn items(&mut self, key: &str) -> Vec<Self> {
        let items = self.take(key, |value| Some(value.as_array()?.clone()));
        items.into_iter().flatten().map(Self::new).collect()
    }

    /// Forgets what means nothing outside of its Swarm.
    pub fn forget(&mut self, keys: &[&str]) {
        for key in keys {
            self.0.remove(*key);
        }
    }

    /// What was not taken and says something.
    pub fn rest(self) -> impl Iterator<Item = (String, Value)> {
        self.0
            .into_iter()
            .filter(|(_, value)| says_something(value))
    }
}

/// Whether it is more than nothing, zero or an empty thing, which is how Docker writes what nobody has set.
fn says_something(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => items.iter().any(says_something),
        Value::Object(map) => map.values().any(says_something),
    }
}
