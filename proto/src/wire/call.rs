//! Ties a call to a node to its answer, so that the compiler checks both ends. The calls themselves
//! are declared in `millpond-names`. Only Millpond's own packages may use this.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::frame::{FrameError, NodeOp, NodeRequest};
use super::query::{self, MAX_ANSWER_LEN, PathQuery};
use crate::id::{BlockId, Epoch, FileId};

/// A call to a node that carries no block data.
pub trait NodeCall: Clone + Send + Sync + 'static {
    /// The node's answer.
    type Answer: Serialize + DeserializeOwned + Send;

    /// Returns the operation and the body with which the call travels.
    fn into_query(self) -> (NodeOp, PathQuery);
}

/// The processes that may send a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Senders {
    /// Clients and nodes. The node still checks that they may use the call's paths.
    All,
    /// Only nodes.
    Nodes,
}

/// The request of a call `C`, which can be sent several times.
#[derive(Debug)]
pub struct CallRequest<C> {
    request: NodeRequest,
    call: PhantomData<C>,
}

impl<C: NodeCall> CallRequest<C> {
    /// Returns the request of a caller that has the view of `epoch`.
    pub fn new(call: C, epoch: Epoch) -> Self {
        let (op, query) = call.into_query();
        let request = NodeRequest {
            len: MAX_ANSWER_LEN,
            query: Some(query),
            ..NodeRequest::new(op, epoch, BlockId::new(FileId([0; 16]), 0))
        };
        let call = PhantomData;
        Self { request, call }
    }

    /// Returns the request as it is sent.
    pub const fn request(&self) -> &NodeRequest {
        &self.request
    }
}

/// Comes with a received call `C`, and encodes only its answer.
#[derive(Debug)]
pub struct AnswerTo<C>(PhantomData<C>);

impl<C> Default for AnswerTo<C> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<C: NodeCall> AnswerTo<C> {
    /// Encodes `answer`.
    ///
    /// # Errors
    /// As [`query::encode`].
    pub fn encode(self, answer: &C::Answer) -> Result<Vec<u8>, FrameError> {
        query::encode(answer)
    }
}

/// The calls that travel as the variants of one enum, as a node receives them.
pub trait ReceivedCall: Sized {
    /// The enum.
    type Wire;

    /// Returns the call that `wire` stands for, and its possible senders; `None` if it is no call.
    fn from_wire(wire: Self::Wire) -> Option<(Self, Senders)>;
}
