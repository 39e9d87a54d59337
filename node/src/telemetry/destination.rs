//! Decides where traces go, and how many: from `[telemetry]`, or else from OpenTelemetry's usual environment variables.

use node_part::sampling::Sampling;
use node_part::secret_url::SecretUrl;

use crate::config;

/// The path of traces below the URL of a collector.
const TRACES_PATH: &str = "/v1/traces";
/// The default of `sample`: enough to see what a busy node does, too few to slow it.
const SAMPLE: f64 = 0.001;

/// The collector, and the share of requests that it gets.
#[derive(Debug, PartialEq)]
pub(super) struct Destination {
    /// The URL of traces. It may have a password.
    pub(super) url: String,
    pub(super) sampling: Sampling,
}

impl Destination {
    /// Returns `None` if tracing is off. `variable` looks up an environment variable that is not empty.
    ///
    /// # Errors
    /// If a variable asks for something that the node cannot do. The text has the form `problem; remedy`.
    pub(super) fn of(
        config: &config::Telemetry,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let has = |name, value: &str| variable(name).is_some_and(|given| given.eq_ignore_ascii_case(value));
        if has("OTEL_SDK_DISABLED", "true") || has("OTEL_TRACES_EXPORTER", "none") {
            return Ok(None);
        }
        let url = match &config.otlp {
            Some(collector) => Some(traces_url(collector)),
            None => url_in_environment(&variable)?,
        };
        let Some(url) = url else { return Ok(None) };
        let sampling = match config.sample {
            Some(share) => Sampling::of_share(share),
            None => sampling_in_environment(&variable)?,
        };
        Ok(Some(Self { url, sampling }))
    }
}

/// Returns the URL of traces at a collector. Users often give that URL itself.
fn traces_url(collector: &SecretUrl) -> String {
    let base = collector.expose().as_str().trim_end_matches('/');
    format!("{}{TRACES_PATH}", base.trim_suffix(TRACES_PATH))
}

fn url_in_environment(variable: &impl Fn(&str) -> Option<String>) -> Result<Option<String>, String> {
    let parse = |name: &str| {
        let Some(text) = variable(name) else { return Ok(None) };
        match text.parse::<SecretUrl>() {
            Ok(url) if url.expose().scheme() == "http" => Ok(Some(url)),
            _ => Err(format!(
                "{name} is not an `http://` URL; give the URL of a nearby collector, such as http://HOST:4318"
            )),
        }
    };
    let url = match parse("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")? {
        Some(url) => url.expose().to_string(),
        None => match parse("OTEL_EXPORTER_OTLP_ENDPOINT")? {
            Some(collector) => traces_url(&collector),
            None => return Ok(None),
        },
    };
    let protocol =
        variable("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL").or_else(|| variable("OTEL_EXPORTER_OTLP_PROTOCOL"));
    if protocol.is_some_and(|protocol| protocol == "grpc") {
        return Err(
            "the node sends no OTLP over gRPC; set `otlp` in [telemetry] to the collector's HTTP port"
                .to_owned(),
        );
    }
    Ok(Some(url))
}

fn sampling_in_environment(variable: &impl Fn(&str) -> Option<String>) -> Result<Sampling, String> {
    let Some(sampler) = variable("OTEL_TRACES_SAMPLER") else { return Ok(Sampling::of_share(SAMPLE)) };
    let sampler = sampler.to_ascii_lowercase();
    let root_sampler = sampler.strip_prefix("parentbased_");
    let share = match root_sampler.unwrap_or(&sampler) {
        "always_on" => Some(1.0),
        "always_off" => Some(0.0),
        "traceidratio" => variable("OTEL_TRACES_SAMPLER_ARG").map_or(Some(1.0), |text| text.parse().ok()),
        _ => None,
    };
    let share = share.filter(|share| (0.0..=1.0).contains(share)).ok_or_else(|| {
        "OTEL_TRACES_SAMPLER is not a sampler with a ratio from 0 to 1; set `sample` in [telemetry]"
            .to_owned()
    })?;
    Ok(if root_sampler.is_some() { Sampling::parent_based(share) } else { Sampling::of_share(share) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URL and the sampled share. `variables` is like `A=1 B=2`, without the prefix `OTEL_`.
    fn destination(otlp: Option<&str>, variables: &str) -> Result<Option<(String, f64)>, String> {
        let config = config::Telemetry { otlp: otlp.map(|url| url.parse().unwrap()), ..Default::default() };
        let variable = |name: &str| {
            let prefix = format!("{}=", name.strip_prefix("OTEL_")?);
            variables.split(' ').find_map(|pair| pair.strip_prefix(&prefix)).map(str::to_owned)
        };
        Ok(Destination::of(&config, variable)?.map(|found| (found.url, found.sampling.share())))
    }

    #[test]
    fn the_configuration_comes_before_the_environment() {
        for (otlp, variables, expected) in [
            (None, "", None),
            (
                Some("http://a:4318"),
                "EXPORTER_OTLP_ENDPOINT=http://b",
                Some(("http://a:4318/v1/traces", 0.001)),
            ),
            (Some("http://a/v1/traces/"), "TRACES_SAMPLER=always_on", Some(("http://a/v1/traces", 1.0))),
            (Some("http://a"), "SDK_DISABLED=TRUE", None),
            (Some("http://a"), "TRACES_EXPORTER=none", None),
            (None, "EXPORTER_OTLP_ENDPOINT=http://b/otlp/", Some(("http://b/otlp/v1/traces", 0.001))),
            (
                None,
                "EXPORTER_OTLP_ENDPOINT=http://b EXPORTER_OTLP_TRACES_ENDPOINT=http://c/in",
                Some(("http://c/in", 0.001)),
            ),
            (
                Some("http://a"),
                "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.1",
                Some(("http://a/v1/traces", 0.1)),
            ),
        ] {
            let expected = expected.map(|(url, share)| (url.to_owned(), share));
            assert_eq!(destination(otlp, variables), Ok(expected), "{otlp:?} {variables}");
        }
    }

    #[test]
    fn the_manual_shows_the_default_share() {
        assert!(crate::cli::CONFIGURATION.contains(&format!("\nsample = {SAMPLE} ")));
    }

    #[test]
    fn a_variable_that_the_node_cannot_follow_is_named() {
        for (variables, word) in [
            ("EXPORTER_OTLP_ENDPOINT=https://user:secret@b", "OTEL_EXPORTER_OTLP_ENDPOINT"),
            ("EXPORTER_OTLP_ENDPOINT=http://b:4317 EXPORTER_OTLP_PROTOCOL=grpc", "gRPC"),
            ("EXPORTER_OTLP_ENDPOINT=http://b TRACES_SAMPLER=xray", "OTEL_TRACES_SAMPLER"),
            (
                "EXPORTER_OTLP_ENDPOINT=http://b TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=NaN",
                "OTEL_TRACES_SAMPLER",
            ),
        ] {
            let problem = destination(None, variables).unwrap_err();
            assert!(problem.contains(word) && !problem.contains("secret"), "{problem}");
        }
    }
}
