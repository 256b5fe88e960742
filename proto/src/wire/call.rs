//! Ties a call to a node to its answer, so that the compiler checks both ends.
//! [`calls!`](crate::calls) declares the calls, in [`manage`](super::manage) and in
//! `millpond-names`.

use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::frame::{FrameError, NodeOp, NodeRequest};
use super::query::{self, MAX_ANSWER_LEN, PathQuery};
use crate::id::{BlockId, Epoch, FileId, MountId};

/// The mount in the requests of calls that concern none.
pub const NO_MOUNT: MountId = MountId(0);

/// The content of a variant that only keeps the number of a deleted call. It cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reserved {}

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

    /// Returns the call that `wire` stands for in a request that names `mount`, and its possible
    /// senders; `None` if it is no call.
    fn from_wire(wire: Self::Wire, mount: MountId) -> Option<(Self, Senders)>;
}

/// Declares a struct for each call, the enum as which the calls travel, and the enum in which a
/// node receives them. `sent by` names a function that puts a call and its mount into a request.
///
/// | a row such as | declares a call |
/// |---|---|
/// | `Find { block: BlockId } -> bool, from Nodes;` | with these fields, answer and [`Senders`] |
/// | `Knows(path: MountPath) -> bool, from All;` | with one field |
/// | `Ask in mount { .. } -> ..` | with the field `mount`, which travels beside the call |
/// | `[reserved: Old]` before a row | that was deleted |
///
/// Postcard numbers the variants by their position, so **a new row goes to the end**. With
/// `impl` in place of `enum`, the rows name variants of an enum that exists.
#[macro_export]
macro_rules! calls {
    (
        $(#[$wire_doc:meta])*
        enum $wire:ident, received as $group:ident, sent by $into_query:path;
        $(
            $([reserved: $($deleted:ident),*])?
            $(#[doc = $doc:literal])*
            $name:ident $(in $mount:ident)?
            $({ $($field:ident: $type:ty),* })? $(($only:ident: $only_type:ty))?
            -> $answer:ty, from $senders:ident;
        )*
    ) => {
        $(#[$wire_doc])*
        #[derive(Debug, Clone, PartialEq, Eq, ::serde::Serialize, ::serde::Deserialize)]
        #[allow(missing_docs, reason = "the struct of each call describes it")]
        pub enum $wire {$(
            $($($deleted($crate::wire::call::Reserved),)*)?
            $name $({ $($field: $type),* })? $(($only_type))?,
        )*}

        $crate::calls! {
            impl $wire, received as $group, sent by $into_query;
            $(
                $(#[doc = $doc])*
                $name $(in $mount)? $({ $($field: $type),* })? $(($only: $only_type))?
                -> $answer, from $senders;
            )*
        }
    };
    (
        impl $wire:ident, received as $group:ident, sent by $into_query:path;
        $(
            $(#[$doc:meta])*
            $name:ident $(in $mount:ident)?
            $({ $($field:ident: $type:ty),* })? $(($only:ident: $only_type:ty))?
            -> $answer:ty, from $senders:ident;
        )*
    ) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone)]
            #[allow(missing_docs, reason = "the call's comment describes its fields")]
            pub struct $name {
                $(pub $mount: $crate::MountId,)?
                $($(pub $field: $type,)*)?
                $(pub $only: $only_type,)?
            }

            impl $crate::wire::call::NodeCall for $name {
                type Answer = $answer;

                fn into_query(
                    self,
                ) -> ($crate::wire::frame::NodeOp, $crate::wire::query::PathQuery) {
                    let mount = [$(self.$mount,)? $crate::wire::call::NO_MOUNT][0];
                    let call = $wire::$name $({ $($field: self.$field),* })? $((self.$only))?;
                    $into_query(call, mount)
                }
            }
        )*

        #[doc = concat!("A [`", stringify!($wire), "`] that a node has received.")]
        #[derive(Debug)]
        #[allow(missing_docs, reason = "the struct of each call describes it")]
        pub enum $group {
            $($name($name, $crate::wire::call::AnswerTo<$name>),)*
        }

        impl $crate::wire::call::ReceivedCall for $group {
            type Wire = $wire;

            fn from_wire(
                wire: $wire,
                _mount: $crate::MountId,
            ) -> Option<(Self, $crate::wire::call::Senders)> {
                match wire {
                    $($wire::$name $({ $($field),* })? $(($only))? => {
                        let call = $name { $($mount: _mount,)? $($($field,)*)? $($only,)? };
                        let senders = $crate::wire::call::Senders::$senders;
                        Some((Self::$name(call, Default::default()), senders))
                    })*
                    #[allow(unreachable_patterns, reason = "only some enums have other variants")]
                    _ => None,
                }
            }
        }
    };
}
