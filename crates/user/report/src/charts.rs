//! SVG charts. Each chart is a plain struct whose `draw` method returns a [`Figure`].
//!
//! Series differ in hatch pattern, dash pattern and marker, so that they can be distinguished
//! without colour.

mod axes;
mod event_marks;
mod figure;
mod scale;
mod style;

pub mod error_bars;
pub mod line_plot;
pub mod panels;
pub mod percentiles;
pub mod rank_plot;
pub mod stacked_bars;

pub use event_marks::{EventMark, letter, list_events};
pub use figure::{Canvas, Drawing, Figure};
pub(crate) use style::shorten;
