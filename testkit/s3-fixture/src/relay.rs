//! A TCP relay that counts round trips, and breaks connections at chosen moments.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Passes connections on to a server until it is dropped.
#[derive(Debug)]
pub struct Relay {
    /// The address at which it listens.
    pub addr: SocketAddr,
    state: Arc<State>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    round_trips: AtomicU64,
    cut: Mutex<Option<(&'static [u8], bool)>>,
}

impl Relay {
    /// Starts a relay to `server`.
    ///
    /// # Errors
    /// If it cannot listen.
    pub async fn start(server: SocketAddr) -> io::Result<Self> {
        let (listener, state) = (
            TcpListener::bind("127.0.0.1:0").await?,
            Arc::<State>::default(),
        );
        let (addr, shared, mut task) = (listener.local_addr()?, Arc::clone(&state), JoinSet::new());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(pass(client, server, Arc::clone(&shared)));
            }
        });
        Ok(Self {
            addr,
            state,
            _task: task,
        })
    }

    /// Returns how often a client has sent bytes after an answer.
    pub fn round_trips(&self) -> u64 {
        self.state.round_trips.load(Relaxed)
    }

    /// Ends the next connection that sends `bytes`, without an answer. If that request `arrives`,
    /// the server works it off first.
    pub fn cut_at(&self, bytes: &'static [u8], arrives: bool) {
        *self.state.cut.lock() = Some((bytes, arrives));
    }

    /// Reports whether the last [`cut_at`](Self::cut_at) has taken place.
    pub fn has_cut(&self) -> bool {
        self.state.cut.lock().is_none()
    }
}

async fn pass(mut client: TcpStream, server: SocketAddr, state: Arc<State>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut answer, mut is_answered) = (vec![0; 1 << 16], vec![0; 1 << 16], true);
    loop {
        tokio::select! {
            len = client.read(&mut request) => {
                let request = &request[..len?];
                let has = |bytes: &[u8]| request.windows(bytes.len()).any(|it| it == bytes);
                let cut = state.cut.lock().take_if(|(bytes, _)| has(bytes));
                state.round_trips.fetch_add(std::mem::take(&mut is_answered).into(), Relaxed);
                if cut.is_none_or(|(_, arrives)| arrives) {
                    server.write_all(request).await?;
                }
                if cut.is_some() || request.is_empty() {
                    server.shutdown().await?;
                    return server.read_to_end(&mut answer).await.map(drop);
                }
            }
            len = server.read(&mut answer) => {
                let len @ 1.. = len? else { return Ok(()) };
                is_answered = true;
                client.write_all(&answer[..len]).await?;
            }
        }
    }
}
