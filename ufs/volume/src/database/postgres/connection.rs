//! One connection to PostgreSQL, which sends many statements in one round trip.

use std::collections::HashMap;
use std::error::Error;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{FutureExt as _, TryStreamExt as _};
use millpond_proto::ErrorKind;
use tokio::runtime::{self, Runtime};
use tokio::task::yield_now;
use tokio_postgres::Client;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use super::login;
use crate::database::address::Server;
use crate::database::transaction::RowSink;
use crate::database::{Row, Value, interrupted};
use crate::failure::{Failure, Result};

/// Longest wait for the next answer of the server.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// A statement with its parameters.
pub(super) struct Call {
    pub(super) sql: &'static str,
    pub(super) params: Vec<(Box<dyn ToSql + Sync>, Type)>,
}

impl Call {
    pub(super) fn new(sql: &'static str, values: Vec<Value>) -> Self {
        let typed = |value| {
            let kind = match value {
                Value::Null => Type::UNKNOWN,
                Value::Integer(_) => Type::INT8,
                Value::Text(_) => Type::TEXT,
                Value::Blob(_) => Type::BYTEA,
            };
            (Box::new(value) as _, kind)
        };
        Self {
            sql,
            params: values.into_iter().map(typed).collect(),
        }
    }

    pub(super) fn plain(sql: &'static str) -> Self {
        Self::new(sql, Vec::new())
    }

    /// Adds a parameter whose type follows from the statement.
    pub(super) fn with(mut self, param: impl ToSql + Sync + 'static) -> Self {
        self.params.push((Box::new(param), Type::UNKNOWN));
        self
    }
}

/// An open connection. After a failure of the kind `Unavailable` it must be dropped.
#[derive(Debug)]
pub(super) struct Connection {
    client: Client,
    prepared: HashMap<&'static str, tokio_postgres::Statement>,
    driver: Driver,
    /// The index of its host in the URL.
    pub(super) host: usize,
    /// Its row in `connections`.
    pub(super) id: i64,
    /// The number of its last writing transaction.
    pub(super) writes: i64,
    pub(super) timeout: Duration,
    pub(super) used: Instant,
}

/// Does the I/O of one connection on the thread that waits for it, which saves two hops for each
/// round trip.
#[derive(Debug)]
struct Driver(Option<Runtime>);

impl Driver {
    fn wait<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.0.as_ref().ok_or_else(interrupted)?.block_on(work)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // The usual end of a runtime blocks, which the task that drops a volume must not.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Connection {
    pub(super) fn open(server: &Server) -> Result<Self> {
        Self::open_among(server, &Vec::from_iter(0..server.hosts.len()))
    }

    /// Tries the `hosts` with these indexes in turn.
    pub(super) fn open_among(server: &Server, hosts: &[usize]) -> Result<Self> {
        let driver = Driver(Some(
            runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
        ));
        let (host, client) = driver.wait(login::to_primary(server, hosts))?;
        Ok(Self {
            client,
            prepared: HashMap::new(),
            driver,
            host,
            id: rand::random(),
            writes: 0,
            timeout: ANSWER_TIMEOUT,
            used: Instant::now(),
        })
    }

    pub(super) fn run_script(&self, sql: &str) -> Result<()> {
        self.driver
            .wait(within(self.timeout, self.client.batch_execute(sql)))
    }

    /// Ends the open transaction, and does not wait for the answer.
    pub(super) fn roll_back(&self) -> Result<()> {
        self.driver.wait(async {
            self.client.batch_execute("ROLLBACK").now_or_never();
            yield_now().await;
            Ok(())
        })
    }

    /// Sends all `calls` at once, and passes their rows to `sink`.
    pub(super) fn exchange(&mut self, calls: &[Call], sink: RowSink<'_>) -> Result<()> {
        let (client, prepared, timeout) = (&self.client, &mut self.prepared, self.timeout);
        self.driver.wait(async {
            for Call { sql, params } in calls {
                if !prepared.contains_key(sql) {
                    let types: Vec<_> = params.iter().map(|(_, kind)| kind.clone()).collect();
                    let text = sql.replace('?', "$");
                    prepared.insert(
                        sql,
                        within(timeout, client.prepare_typed(&text, &types)).await?,
                    );
                }
            }
            let mut answers = Vec::with_capacity(calls.len());
            for Call { sql, params } in calls {
                let params = params.iter().map(|(param, _)| &**param);
                let mut answer = Box::pin(client.query_raw(&prepared[sql], params));
                // The first poll queues a statement. No commit may follow one that is left out.
                if let Poll::Ready(refused) = futures::poll!(&mut answer) {
                    return Err(refused.err().map_or_else(interrupted, Failure::from));
                }
                answers.push(answer);
            }
            for answer in answers {
                let mut rows = pin!(within(timeout, answer).await?);
                while let Some(row) = within(timeout, rows.try_next()).await? {
                    let values = (0..row.len()).map(|column| row.try_get(column));
                    sink(Row(values.collect::<Result<_, _>>()?))?;
                }
            }
            Ok(())
        })
    }

    /// Sends all `calls` at once, and returns their rows.
    pub(super) fn rows(&mut self, calls: &[Call]) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        self.exchange(calls, &mut |row| {
            rows.push(row);
            Ok(())
        })?;
        Ok(rows)
    }
}

pub(super) async fn within<T, E: Into<Failure>>(
    timeout: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    let silent = |_| Failure::new(ErrorKind::Unavailable, "its database does not answer");
    let answer = tokio::time::timeout(timeout, call).await;
    answer.map_err(silent)?.map_err(Into::into)
}

type CodecError = Box<dyn Error + Sync + Send>;

impl ToSql for Value {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, CodecError> {
        match self {
            Self::Null => return Ok(IsNull::Yes),
            Self::Integer(number) => out.put_i64(*number),
            Self::Text(text) => out.put_slice(text.as_bytes()),
            Self::Blob(bytes) => out.put_slice(bytes),
        }
        Ok(IsNull::No)
    }

    fn accepts(kind: &Type) -> bool {
        matches!(*kind, Type::INT8 | Type::TEXT | Type::BYTEA)
    }

    to_sql_checked!();
}

impl FromSql<'_> for Value {
    fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, CodecError> {
        Ok(match *kind {
            Type::BOOL => bool::from_sql(kind, raw)?.into(),
            Type::INT4 => Self::Integer(i32::from_sql(kind, raw)?.into()),
            Type::INT8 => i64::from_sql(kind, raw)?.into(),
            Type::TEXT => String::from_sql(kind, raw)?.into(),
            _ => Bytes::copy_from_slice(raw).into(),
        })
    }

    fn from_sql_null(_: &Type) -> Result<Self, CodecError> {
        Ok(Self::Null)
    }

    fn accepts(kind: &Type) -> bool {
        matches!(
            *kind,
            Type::BOOL | Type::INT4 | Type::INT8 | Type::TEXT | Type::BYTEA
        )
    }
}
