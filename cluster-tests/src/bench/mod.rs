//! What benchmarks have in common: rounds put together, a progress bar, tables and where results go.
//!
//! | module | what it is |
//! |---|---|
//! | [`accounts`] | all CPU time of a middle box, without that of other hosts |
//! | [`capacity`] | packets each second of one core |
//! | [`comparison`] | arms that are measured in rounds, with their table and JSON |
//! | [`cpu_time`] | processor time of a process |
//! | [`machine`] | where it was measured |
//! | [`progress`] | what a person sees while it takes long |
//! | [`report`] | what a benchmark found: printed, and kept |
//! | [`results`] | the head of a result file |
//! | [`rounds`] | samples and failures, by round |
//! | [`selection`] | which points are measured, and for how long |
//! | [`spread`] | the middle and the extremes of some rounds |
//! | [`table`] | tables as Markdown |
//! | [`twemproxy`] | the configuration of the proxy that others are compared with |

pub mod accounts;
pub mod capacity;
pub mod comparison;
pub mod cpu_time;
pub mod machine;
pub mod progress;
pub mod report;
pub mod results;
pub mod rounds;
pub mod selection;
pub mod spread;
pub mod table;
pub mod twemproxy;
