//! Style elements that several sections of the page share.

use maud::{Html, html};

/// Number of run colours in `page.css` (classes `run-0` to `run-5`). Further runs repeat them.
const RUN_COLOURS: usize = 6;

/// Returns the CSS class that colours the run at `index`.
pub(super) fn run_class(index: usize) -> String {
    format!("run-{}", index % RUN_COLOURS)
}

/// Returns `name` as HTML that may break its line after each `/`, `.` and `_`.
pub(super) fn breakable(name: &str) -> Html {
    html! {
        @for (index, part) in name.split_inclusive(['/', '.', '_']).enumerate() {
            @if index > 0 { wbr; }
            (part)
        }
    }
}
