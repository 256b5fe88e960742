//! The parameters and results of statements.

use std::fmt;

use bytes::Bytes;
use millpond_proto::ErrorKind;
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Result};

/// The content of a column. Backups store it, so the order of the variants must stay.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Value {
    Null,
    Integer(i64),
    Text(String),
    Blob(Bytes),
}

// The driver of PostgreSQL logs parameters, and some are the bytes of files.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("NULL"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Blob(bytes) => write!(f, "{} bytes", bytes.len()),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row(pub(crate) Vec<Value>);

impl Row {
    pub(crate) fn get<T: FromValue>(&self, column: usize) -> Result<T> {
        let value = self.0.get(column);
        value.and_then(T::from_value).ok_or_else(|| {
            let cause = format!("its database has the unusable value {value:?} in column {column}");
            Failure::new(ErrorKind::Corrupt, cause)
        })
    }
}

pub(crate) trait FromValue: Sized {
    fn from_value(value: &Value) -> Option<Self>;
}

pub(crate) trait FromRow: Sized {
    fn from_row(row: &Row) -> Result<Self>;
}

/// The values of `?1`, `?2` and so on.
pub(crate) trait Params {
    fn values(self) -> Vec<Value>;
}

macro_rules! convert {
    ($variant:ident: $($type:ty),+; $pack:expr, $unpack:expr) => {$(
        impl From<$type> for Value {
            fn from(value: $type) -> Self {
                Self::$variant($pack(value))
            }
        }

        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<Self> {
                match value {
                    Value::$variant(value) => $unpack(value),
                    _ => None,
                }
            }
        }
    )+};
}

convert!(Integer: i64; |it| it, |it: &i64| Some(*it));
convert!(Integer: u32; i64::from, |it: &i64| (*it).try_into().ok());
convert!(Integer: u64, usize;
    |it| i64::try_from(it).unwrap_or(i64::MAX), |it: &i64| (*it).try_into().ok());
convert!(Integer: bool; i64::from, |it: &i64| Some(*it != 0));
convert!(Text: String; |it| it, |it: &String| Some(it.clone()));
convert!(Blob: Bytes; |it| it, |it: &Bytes| Some(it.clone()));

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: &Value) -> Option<Self> {
        match value {
            Value::Null => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}

impl Params for () {
    fn values(self) -> Vec<Value> {
        Vec::new()
    }
}

impl Params for Row {
    fn values(self) -> Vec<Value> {
        self.0
    }
}

impl<T: Into<Value>, const N: usize> Params for [T; N] {
    fn values(self) -> Vec<Value> {
        self.map(Into::into).into()
    }
}

macro_rules! tuple {
    ($($type:ident $at:tt),+) => {
        impl<$($type: Into<Value>),+> Params for ($($type,)+) {
            fn values(self) -> Vec<Value> {
                vec![$(self.$at.into()),+]
            }
        }

        impl<$($type: FromValue),+> FromRow for ($($type,)+) {
            fn from_row(row: &Row) -> Result<Self> {
                Ok(($(row.get($at)?,)+))
            }
        }
    };
}

tuple!(A 0);
tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);
tuple!(A 0, B 1, C 2, D 3);
tuple!(A 0, B 1, C 2, D 3, E 4);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5);
