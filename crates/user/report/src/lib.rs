//! Reports of projects and runs, as text, tables, CSV, charts and HTML pages.
//!
//! Everything here is a pure function from plain data to text; the caller reads the data and writes
//! the files. Report pages have no scripts or external resources, so they can be mailed and
//! archived. They follow the browser's light or dark theme.
//!
//! - [`markup`], [`page`], [`table`], [`charts`] and [`csv`] are the building blocks.
//! - [`history`] reports on a project from its master's events.
//! - [`live`] shows a running project.
//! - [`timeline`] shows each attempt of a task.
//! - [`amounts`], [`escape`], [`outcome`] and [`text_table`] format text for both reports and the
//!   command line.

pub mod amounts;
pub mod charts;
pub mod history;
pub mod live;
pub mod markup;
pub mod outcome;
pub mod page;
pub mod table;
pub mod text_table;
pub mod timeline;

pub use muster_proto::text::{csv, escape};
