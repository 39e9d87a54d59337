//! The tables of the box's CPU time.

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::table::Table;
use cluster_tests::load::Transport;
use serde::Serialize;

use super::arms::{Arm, Client, MiddleBox};

const COLD_UDP: Sheet<7> = Sheet {
    title: "The box's CPU time for a get of a cold key over UDP (default settings; its process and its NAPI threads; 32 B values)",
    arm: ("box", "box"),
    figures: [
        ("box_us", "box, us", 2),
        ("process_us", "its process", 2),
        ("receiving_us", "its NAPI threads", 2),
        ("gain", "gain without pipelining", 2),
        ("gain_pipelined", "gain with pipelining", 2),
        ("hit_percent", "hits, %", 0),
        ("gets_per_s", "gets/s", 0),
    ],
};

const COLD_TCP: Sheet<7> = Sheet {
    title: "The box's CPU time for a get of a cold key over TCP (a gain is twemproxy's time divided by the row's)",
    ..COLD_UDP
};

const ZIPF_UDP: Sheet<7> =
    Sheet { title: "The box's CPU time for a get with Zipf 0.99 over UDP", ..COLD_UDP };

const ZIPF_TCP: Sheet<7> =
    Sheet { title: "The box's CPU time for a get with Zipf 0.99 over TCP", ..COLD_UDP };

const CONTROL: Sheet<3> = Sheet {
    title: "Control: CPU time that a slow firewall on the client and the servers adds to a cold get (the box should get none)",
    arm: ("box", "box"),
    figures: [
        ("others_added_us", "added to the other hosts, us", 2),
        ("box_added_us", "added to the box, us", 2),
        ("gets_per_s", "gets/s", 0),
    ],
};

/// The cost of one get in one closed loop. The times are CPU times in microseconds.
pub(super) struct Cost {
    /// The time of the box's process.
    pub(super) process_us: f64,
    /// The time of the box's NAPI threads.
    pub(super) receiving_us: f64,
    /// The time of all other hosts.
    pub(super) others_us: f64,
    pub(super) gets_per_s: f64,
    /// The share of gets that the node answered from its cache. `None` if the box is no node.
    pub(super) hit_percent: Option<f64>,
}

impl Cost {
    fn box_us(&self) -> f64 {
        self.process_us + self.receiving_us
    }

    /// Returns the gets that the box could handle in a microsecond on a core of its own.
    fn capacity(&self) -> f64 {
        1.0 / self.box_us()
    }
}

/// All rounds of one arm.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) cold: Rounds<Cost>,
    pub(super) zipf: Rounds<Cost>,
    /// The cost of a cold get in the control experiment, in which a firewall slows down the client and the servers.
    pub(super) control: Rounds<Cost>,
}

/// The results of the section `box-cpu`.
#[derive(Debug, Serialize)]
pub(crate) struct BoxCpu {
    cold: Comparison,
    cold_tcp: Comparison,
    zipf: Comparison,
    zipf_tcp: Comparison,
    control: Comparison,
    /// Millions of cold gets that twemproxy handles in a second of CPU time, on its own host and with pipelining.
    #[serde(skip)]
    pub(crate) twemproxy_capacity: Option<f64>,
}

impl BoxCpu {
    /// Builds the result tables. A gain is missing if its twemproxy was not measured.
    pub(super) fn summarize(samples: &[(Arm, Samples)]) -> Self {
        let names: Vec<String> = samples.iter().map(|(arm, _)| arm.to_string()).collect();
        let control_figures = samples.iter().map(|(_, samples)| {
            [
                samples.control.above(&samples.cold, |cost| cost.others_us),
                samples.control.above(&samples.cold, Cost::box_us),
                samples.control.spread(|cost| cost.gets_per_s),
            ]
        });
        let twemproxy = samples_of(samples, Arm::new(MiddleBox::TwemproxyOnOwnHost, Client::PipelinedTcp));
        let twemproxy_capacity = twemproxy.and_then(|samples| samples.cold.spread(Cost::capacity));
        Self {
            cold: compare(&COLD_UDP, samples, Transport::Udp, |samples| &samples.cold),
            cold_tcp: compare(&COLD_TCP, samples, Transport::Tcp, |samples| &samples.cold),
            zipf: compare(&ZIPF_UDP, samples, Transport::Udp, |samples| &samples.zipf),
            zipf_tcp: compare(&ZIPF_TCP, samples, Transport::Tcp, |samples| &samples.zipf),
            control: CONTROL.fill(names.iter().map(String::as_str).zip(control_figures)),
            twemproxy_capacity: twemproxy_capacity.map(|spread| spread.median),
        }
    }

    pub(crate) fn tables(&self) -> [Table; 5] {
        [&self.cold, &self.cold_tcp, &self.zipf, &self.zipf_tcp, &self.control].map(Comparison::table)
    }
}

/// Fills `sheet` with a row for each arm that uses `transport`. `workload` selects the rounds of one workload.
fn compare(
    sheet: &Sheet<7>,
    samples: &[(Arm, Samples)],
    transport: Transport,
    workload: fn(&Samples) -> &Rounds<Cost>,
) -> Comparison {
    let mut rows = Vec::new();
    for (arm, own_samples) in samples.iter().filter(|(arm, _)| arm.client.transport() == transport) {
        let rounds = workload(own_samples);
        let gain = |client| {
            // twemproxy has no UDP. Over TCP, only the same kind of client makes a fair comparison.
            if arm.client != Client::Udp && arm.client != client {
                return None;
            }
            let twemproxy = samples_of(samples, arm.baseline(client))?;
            rounds.relative(workload(twemproxy), Cost::capacity)
        };
        let figures = [
            rounds.spread(Cost::box_us),
            rounds.spread(|cost| cost.process_us),
            rounds.spread(|cost| cost.receiving_us),
            gain(Client::Tcp),
            gain(Client::PipelinedTcp),
            rounds.spread(|cost| cost.hit_percent),
            rounds.spread(|cost| cost.gets_per_s),
        ];
        rows.push((arm.row_name(), figures));
    }
    sheet.fill(rows.iter().map(|(name, figures)| (name.as_str(), figures.clone())))
}

fn samples_of(samples: &[(Arm, Samples)], wanted: Arm) -> Option<&Samples> {
    samples.iter().find(|(arm, _)| *arm == wanted).map(|(_, samples)| samples)
}

#[cfg(test)]
mod tests {
    use cluster_tests::rack::Form;
    use serde_json::{Value, json};

    use super::*;

    /// Returns an arm with one round, in which a cold get has cost the box `box_us`.
    fn measured(middle_box: MiddleBox, client: Client, box_us: f64) -> (Arm, Samples) {
        let half_us = box_us / 2.0;
        let cost = Cost {
            process_us: half_us,
            receiving_us: half_us,
            others_us: 1.0,
            gets_per_s: 1.0,
            hit_percent: None,
        };
        let mut samples = Samples::default();
        samples.cold.insert(0, cost);
        (Arm::new(middle_box, client), samples)
    }

    fn medians(rows: &Comparison, figure: &str) -> Value {
        json!(rows).as_array().unwrap().iter().map(|row| row[figure]["median"].clone()).collect()
    }

    #[test]
    fn twemproxy_pays_for_the_bridge_where_the_node_does() {
        let results = BoxCpu::summarize(&[
            measured(MiddleBox::TwemproxyOnOwnHost, Client::Tcp, 8.0),
            measured(MiddleBox::TwemproxyBesideBridge, Client::Tcp, 16.0),
            measured(MiddleBox::Node(Form::Interface), Client::Udp, 2.0),
            measured(MiddleBox::Node(Form::OnePort), Client::Udp, 2.0),
            measured(MiddleBox::Node(Form::BesideBridge), Client::Udp, 2.0),
            measured(MiddleBox::Node(Form::Switch), Client::Udp, 2.0),
            measured(MiddleBox::BridgeAlone, Client::Udp, 2.0),
        ]);
        assert_eq!(medians(&results.cold, "gain"), json!([4.0, 4.0, 8.0, 8.0, 8.0]));
        assert_eq!(medians(&results.cold, "gain_pipelined"), json!([null, null, null, null, null]));
        assert_eq!(results.twemproxy_capacity, None);
    }

    #[test]
    fn a_gain_over_tcp_compares_the_same_kind_of_client() {
        let results = BoxCpu::summarize(&[
            measured(MiddleBox::TwemproxyOnOwnHost, Client::PipelinedTcp, 2.0),
            measured(MiddleBox::TwemproxyOnOwnHost, Client::Tcp, 8.0),
            measured(MiddleBox::Node(Form::Interface), Client::Tcp, 4.0),
            measured(MiddleBox::Node(Form::Interface), Client::Udp, 1.0),
        ]);
        assert_eq!(medians(&results.cold_tcp, "gain"), json!([null, 1.0, 2.0]));
        assert_eq!(medians(&results.cold_tcp, "gain_pipelined"), json!([1.0, null, null]));
        assert_eq!(medians(&results.cold, "gain_pipelined"), json!([2.0]));
        assert_eq!(results.twemproxy_capacity, Some(0.5));
    }
}
