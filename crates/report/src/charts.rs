//! Charts: each is a structure of plain data whose `draw` returns a [`Figure`].
//!
//! Series are told apart by hatch, dash and marker as well as by colour.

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
pub use figure::Figure;
