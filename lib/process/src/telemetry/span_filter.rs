//! Chooses the spans that are exported.
//!
//! The choice is made before a span's fields are formatted. A sampler of the SDK is asked only after that, which would
//! cost every read time.

use std::cell::Cell;

use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Level, Metadata};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Filter};

/// One of this many frequent spans is exported. A prime, so that requests which take turns are all seen.
const SAMPLE_PERIOD: u32 = 101;

thread_local! {
    /// Frequent spans of this thread since the last exported one.
    static SKIPPED: Cell<u32> = const { Cell::new(0) };
}

/// Lets Millpond's own spans pass, with the warnings in them. Libraries are left out, and with them the exporter's
/// own requests.
#[derive(Debug)]
pub(super) struct SpanFilter {
    /// False to let frequent spans pass, too.
    samples: bool,
}

impl SpanFilter {
    /// Returns a filter that `samples` frequent spans, or lets all pass.
    pub(super) const fn new(samples: bool) -> Self {
        Self { samples }
    }
}

impl Filter<Registry> for SpanFilter {
    fn enabled(&self, metadata: &Metadata<'_>, context: &Context<'_, Registry>) -> bool {
        if !is_exportable(metadata) {
            return false;
        }
        if !self.samples || !is_frequent(metadata) {
            return true;
        }
        // An exported request is shown with all its parts. A job may have millions.
        let parent = context.lookup_current();
        parent.is_some_and(|parent| parent.name() != "job") || take_sample()
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        match is_exportable(metadata) {
            true => Interest::sometimes(),
            false => Interest::never(),
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }
}

/// Reports whether a span or event may be exported at all.
fn is_exportable(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with("millpond")
        && match metadata.is_span() {
            // A connection lasts for days, and would join all its requests into one trace.
            true => *metadata.level() <= Level::DEBUG && metadata.name() != "connection",
            false => *metadata.level() <= Level::WARN,
        }
}

/// Reports whether a span is made for each request or block.
fn is_frequent(metadata: &Metadata<'_>) -> bool {
    *metadata.level() == Level::DEBUG || metadata.name() == "fill"
}

/// Counts a frequent span, and reports whether it is exported.
fn take_sample() -> bool {
    SKIPPED.replace((SKIPPED.get() + 1) % SAMPLE_PERIOD) == 0
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing::span::{Attributes, Id};
    use tracing::{debug_span, info_span};
    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    struct SpanNames(Arc<Mutex<Vec<&'static str>>>);

    impl Layer<Registry> for SpanNames {
        fn on_new_span(&self, span: &Attributes<'_>, _: &Id, _: Context<'_, Registry>) {
            self.0.lock().push(span.metadata().name());
        }
    }

    #[test]
    fn frequent_spans_are_sampled_with_their_parts_and_rare_ones_all_pass() {
        let names = Arc::new(Mutex::new(Vec::new()));
        let layer = SpanNames(Arc::clone(&names)).with_filter(SpanFilter::new(true));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            let _connection = info_span!("connection").entered();
            let _library = info_span!(target: "h2", "library").entered();
            debug_span!("request").in_scope(|| drop(info_span!("fill")));
            let _job = info_span!("job").entered();
            for _ in 0..2 * SAMPLE_PERIOD {
                drop(debug_span!("read"));
            }
        });
        assert_eq!(*names.lock(), ["request", "fill", "job", "read", "read"]);
    }
}
