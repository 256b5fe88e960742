//! The calls to nodes. Each has a type, which names its answer and its senders, and says how it
//! travels. Only Millpond's own packages may use this.
//!
//! | module | holds the calls about | which travel as |
//! |---|---|---|
//! | [`paths`] | attributes, listings and leases | [`PathQuery`] |
//! | [`cache`] | cached blocks and lists of jobs | [`CacheCall`] |
//! | [`trees`] | trees that are listed as a whole | [`TreeCall`] |
//! | [`added`] | anything, since 0.8.0 | [`AddedCall`](added::AddedCall) |
//!
//! The first three enums are released and cannot grow, so **a new call goes into [`added`]**. It also
//! needs an example in `cache-node/tests/node/calls.tsv`, which fixes the bytes of all calls.

use millpond_proto::MountId;
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::manage::CacheCall;
use millpond_proto::wire::query::{PathQuery, encode};

use crate::TreeCall;

/// Declares calls that travel as `$wire`, and the enum in which a node receives them. A row has
/// the call's fields, its answer, its senders, and the value of `$wire` with the same fields.
macro_rules! calls {
    (
        $(#[$group_doc:meta])*
        enum $group:ident travels as $wire:ty, by $into_query:path;
        $(
            $(#[$doc:meta])*
            $name:ident { $($field:ident: $type:ty),* $(,)? } -> $answer:ty,
            from $senders:ident, as [$($form:tt)*];
        )*
    ) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone)]
            pub struct $name {
                $(pub $field: $type,)*
            }

            impl From<$name> for $wire {
                fn from($name { $($field),* }: $name) -> Self {
                    $($form)*
                }
            }

            impl millpond_proto::wire::call::NodeCall for $name {
                type Answer = $answer;

                fn into_query(
                    self,
                ) -> (millpond_proto::wire::frame::NodeOp, millpond_proto::wire::query::PathQuery) {
                    $into_query(self.into())
                }
            }
        )*

        $(#[$group_doc])*
        #[derive(Debug)]
        pub enum $group {
            $($name($name, millpond_proto::wire::call::AnswerTo<$name>),)*
        }

        impl millpond_proto::wire::call::ReceivedCall for $group {
            type Wire = $wire;

            fn from_wire(wire: $wire) -> Option<(Self, millpond_proto::wire::call::Senders)> {
                match wire {
                    $($($form)* => Some((
                        Self::$name($name { $($field),* }, Default::default()),
                        millpond_proto::wire::call::Senders::$senders,
                    )),)*
                    #[allow(unreachable_patterns, reason = "only some enums have other variants")]
                    _ => None,
                }
            }
        }
    };
}

pub mod added;
pub mod cache;
pub mod paths;
pub mod trees;

/// The mount in calls that concern none.
const NO_MOUNT: MountId = MountId(0);

/// A [`TreeCall`] with the mount that its request names.
#[derive(Debug, Clone)]
pub struct InMount(pub MountId, pub TreeCall);

const fn path_query(query: PathQuery) -> (NodeOp, PathQuery) {
    let op = match query {
        PathQuery::Stat { .. } | PathQuery::LookUp { .. } | PathQuery::LastKnown(_) => NodeOp::Stat,
        PathQuery::List { .. } => NodeOp::List,
        PathQuery::Forget { .. } | PathQuery::Pending { .. } => NodeOp::Forget,
        PathQuery::Watch { .. } | PathQuery::Lease { .. } | PathQuery::WatchPaths { .. } => {
            NodeOp::Watch
        }
        PathQuery::Store { .. } | PathQuery::WriteBack { .. } => NodeOp::Store,
        PathQuery::Manage(_) => NodeOp::Manage,
        PathQuery::Batch(_) => NodeOp::Batch,
    };
    (op, query)
}

const fn cache_query(call: CacheCall) -> (NodeOp, PathQuery) {
    path_query(PathQuery::Manage(call))
}

fn tree_query(InMount(mount, call): InMount) -> (NodeOp, PathQuery) {
    (NodeOp::Manage, wrap(mount, &call))
}

fn added_query(call: added::AddedCall) -> (NodeOp, PathQuery) {
    (NodeOp::Forget, wrap(NO_MOUNT, &call))
}

/// Returns the one variant of [`PathQuery`] that carries any bytes. The operation of its request
/// tells the node what they are.
fn wrap(mount: MountId, call: &impl serde::Serialize) -> PathQuery {
    // Numbers, texts and lists can always be encoded.
    let call = encode(call).unwrap_or_default();
    PathQuery::Store { mount, call }
}
