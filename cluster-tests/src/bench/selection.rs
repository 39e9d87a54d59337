//! Which points are measured, and for how long.

use std::time::Duration;

use clap::Args;

/// What the command line says of it.
#[derive(Args, Debug)]
pub struct Selection {
    /// Only points whose name has this in it; may be repeated.
    #[arg(long)]
    point: Vec<String>,
    /// Seconds of each measurement.
    #[arg(long, value_parser = parse_seconds)]
    seconds: Option<Duration>,
    /// Rounds.
    #[arg(long)]
    rounds: Option<usize>,
}

impl Selection {
    /// Whether the point of this name is measured.
    pub fn chooses(&self, name: &str) -> bool {
        self.point.is_empty() || self.point.iter().any(|part| name.contains(part.as_str()))
    }

    /// How long each measurement takes, `otherwise` if nothing is said.
    pub fn measure(&self, otherwise: Duration) -> Duration {
        self.seconds.unwrap_or(otherwise)
    }

    /// How many rounds there are, `otherwise` if nothing is said.
    pub fn rounds(&self, otherwise: usize) -> usize {
        self.rounds.unwrap_or(otherwise)
    }
}

/// Parses a number of seconds, such as `0.5`.
///
/// # Errors
/// If the text is not a number, or is negative.
pub fn parse_seconds(text: &str) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}
