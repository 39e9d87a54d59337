//! Gets that the kernel redirects, and what stays with the workers.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod support;

use cluster_tests::rack::{Driver, Form, LINK, Rack};
use cluster_tests::wait;
use support::{IN_TIME, get, pool_client, set, smart};

/// Answers of `name` in the metrics, of the kernel's part only.
fn in_kernel(rack: &Rack, name: &str) -> f64 {
    let text = rack.admin().get("/metrics").unwrap();
    let lines = text.lines().filter(|line| line.contains(name) && line.contains("worker=\"kernel\""));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

#[test]
fn the_kernel_redirects_gets() {
    let rack = smart(Driver::AfXdp, 2).configure(|config| config.dataplane.kernel_path = "require");
    let rack = rack.build().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        for key in 0..50 {
            set(&mut udp, &format!("key-{key}"), format!("value {key}").as_bytes());
        }
        for key in (0..50).cycle().take(2000) {
            assert_eq!(get(&mut udp, &format!("key-{key}")), Some(format!("value {key}").into_bytes()));
        }
    });
    let redirected = in_kernel(&rack, "smartswitch_pool_redirected_total");
    assert!(redirected > 1900.0, "the kernel redirected {redirected} of 2000 gets");
    let of_servers = in_kernel(&rack, "smartswitch_pool_server_requests_total");
    assert_eq!(of_servers, redirected);
}

#[test]
fn the_kernel_redirects_cold_keys_in_each_form() {
    const GETS: usize = 2000;
    for form in [Form::Switch, Form::OnePort, Form::BesideBridge, Form::Interface] {
        let rack = smart(Driver::AfXdp, 2)
            .form(form)
            .caching()
            .configure(|config| config.dataplane.kernel_path = "require");
        let rack = rack.build().unwrap();
        rack.client(0).run(|| {
            let mut udp = pool_client(&rack);
            (0..GETS).for_each(|key| assert_eq!(get(&mut udp, &format!("{key}-key")), None));
        });
        // A worker gets one frame of each client a second.
        let redirected = in_kernel(&rack, "smartswitch_pool_redirected_total");
        assert!(redirected > 0.95 * GETS as f64, "{form:?}: the kernel redirected {redirected} gets");
        let hairpinned = in_kernel(&rack, "smartswitch_pool_hairpinned_total");
        assert_eq!(hairpinned, if form == Form::Switch { 0.0 } else { redirected }, "{form:?}");
    }
}

#[test]
fn the_kernel_answers_hot_keys() {
    let rack = smart(Driver::AfXdp, 2).caching().configure(|config| config.dataplane.kernel_path = "require");
    let rack = rack.build().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        for round in 0..20 {
            let value = format!("value {round}").into_bytes();
            set(&mut udp, "hot", &value);
            for _ in 0..500 {
                assert_eq!(get(&mut udp, "hot").as_ref(), Some(&value));
            }
        }
    });
    let hits = in_kernel(&rack, "smartswitch_pool_hits_total");
    assert!(hits > 5000.0, "the kernel answered {hits} of 10000 gets");
}

/// The worker stores the values, so a get finds its key only if the kernel chooses the same server.
#[test]
fn the_kernel_spreads_keys_as_the_workers_do() {
    for (distribution, hash) in [
        ("ketama", "fnv1_64"),
        ("ketama_libmemcached", "fnv1a_32"),
        ("ketama_libmemcached_unweighted", "one_at_a_time"),
        ("modula", "fnv1a_64"),
        ("jump", "fnv1_32"),
        ("rendezvous", "fnv1a_64"),
    ] {
        let rack = smart(Driver::AfXdp, 3).configure(move |config| {
            config.dataplane.kernel_path = "require";
            (config.pool[0].distribution, config.pool[0].hash) = (distribution.to_owned(), hash.to_owned());
        });
        let rack = rack.build().unwrap();
        rack.client(0).run(|| {
            let mut udp = pool_client(&rack);
            for key in 0..200 {
                set(&mut udp, &format!("é-{key}"), b"x");
                assert_eq!(get(&mut udp, &format!("é-{key}")), Some(b"x".to_vec()), "{distribution} {key}");
            }
        });
        let redirected = in_kernel(&rack, "smartswitch_pool_redirected_total");
        assert!(redirected > 150.0, "{distribution}: the kernel redirected {redirected} of 200 gets");
    }
}

/// A host without GRO takes no frames from the kernel's program: the worker sends them.
#[test]
fn a_host_that_takes_no_redirected_frames_is_served_by_the_worker() {
    let rack = smart(Driver::AfXdp, 2).build().unwrap();
    let answered = || {
        let of_kernel = in_kernel(&rack, "smartswitch_pool_redirected_total");
        rack.client(0).run(|| {
            let mut udp = pool_client(&rack);
            set(&mut udp, "key", b"value");
            (0..200).for_each(|_| assert_eq!(get(&mut udp, "key"), Some(b"value".to_vec())));
        });
        in_kernel(&rack, "smartswitch_pool_redirected_total") - of_kernel
    };
    assert!(answered() > 150.0);
    rack.servers().iter().for_each(|server| {
        server.host.exec("ethtool", &["-K", LINK, "gro", "off"]).unwrap();
    });
    wait::until_true("the switch to notice it", IN_TIME, || {
        rack.switch_log().matches("workers send all packets to this port").count() == 2
    })
    .unwrap();
    assert_eq!(answered(), 0.0);
}
