//! Datagrams with their program and their message.

/// A datagram, its program and its message.
pub(crate) type Sample = (&'static [u8], &'static str, &'static [u8]);

/// The results are `programname` and `msg` of rsyslog 8.2302, without the space after the tag. The named senders' lines are captured.
#[rustfmt::skip]
pub(crate) const AS_BY_RSYSLOG: &[Sample] = &[
    // logger of util-linux
    (b"<13>Jan  8 16:53:59 web1 billing: ERROR the payment has failed", "billing", b"ERROR the payment has failed"),
    (b"<13>Jan  8 16:53:59 web1 billing[812]: ERROR the payment has failed", "billing", b"ERROR the payment has failed"),
    (br#"<13>1 2027-01-08T16:53:59.879211+00:00 web1 billing - - [timeQuality tzKnown="1" isSynced="0"] ERROR the payment has failed"#, "billing", b"ERROR the payment has failed"),
    (b"<13>1 - - billing - - - ERROR the payment has failed", "billing", b"ERROR the payment has failed"),
    (br#"<13>1 2027-01-08T16:54:00.195613+00:00 web1 billing - PAY [pay@1 note="a \] \"b\""] ERROR the payment has failed"#, "billing", b"ERROR the payment has failed"),
    (b"<13>Jan  8 16:54:00 web1 postfix/smtpd[7]: connect from a", "postfix", b"connect from a"),
    (b"<13>1 2027-01-08T16:54:00.519467+00:00 web1 postfix/smtpd 7 - - connect from a", "postfix", b"connect from a"),
    // Python's `SysLogHandler`, with and without `ident`
    (b"<11>billing: ERROR the payment has failed\0", "billing", b"ERROR the payment has failed"),
    (b"<11>billing[7]: ERROR the payment has failed\0", "billing", b"ERROR the payment has failed"),
    (b"<11>{\"status\": 503}\0", "", br#"{"status": 503}"#),
    (b"<11>ERROR: no payment\0", "ERROR", b"no payment"),
    (b"<11>ERROR:billing:no payment\0", "ERROR", b"billing:no payment"),
    // Perl's `Sys::Syslog`
    (b"<11>Jan  8 16:54:01 billing[32624]: ERROR the payment has failed\n\0", "billing", b"ERROR the payment has failed"),
    (b"<11>Jan  8 16:54:02 billing: ERROR the payment has failed\n\0", "billing", b"ERROR the payment has failed"),
    // Go's `log/syslog`
    (b"<11>2027-01-08T16:54:02Z web1 billing[32628]: ERROR the payment has failed\n", "billing", b"ERROR the payment has failed"),
    (b"<14>2027-01-08T16:54:02Z web1 billing[32628]: {\"status\":503}\n", "billing", br#"{"status":503}"#),
    (b"<11>2027-01-08T16:54:02Z web1 /usr/local/bin/billing[32628]: the payment is done\n", "", b"the payment is done"),
    // HAProxy
    (b"<134>Jan  8 16:54:03 haproxy[32633]: GET /cart 503\n", "haproxy", b"GET /cart 503"),
    (b"<134>Jan  8 16:54:03 localhost haproxy[32633]: GET /cart 503\n", "haproxy", b"GET /cart 503"),
    (b"<134>1 2027-01-08T16:54:03.947950+00:00 - haproxy 32633 - - GET /cart 503\n", "haproxy", b"GET /cart 503"),
    (b"<6>2027-01-08T16:54:03.947967+00:00 GET /cart 503\n", "", b"503"),
    // nginx
    (b"<190>Jan  8 16:54:04 web1 nginx: {\"status\":404,\"agent\":\"M\xfcller\"}", "nginx", b"{\"status\":404,\"agent\":\"M\xfcller\"}"),
    (br#"<190>Jan  8 16:54:04 shop: 127.0.0.1 - - [08/Jan/2027:16:54:04 +0000] "GET /cart HTTP/1.1" 404 153 "-" "M\xFCller""#, "shop", br#"127.0.0.1 - - [08/Jan/2027:16:54:04 +0000] "GET /cart HTTP/1.1" 404 153 "-" "M\xFCller""#),
    // Written for this table.
    (br#"<11>Jan  5 10:00:00 web1 app[7]:{"status":503}"#, "app", br#"{"status":503}"#),
    (br#"<11>Jan  5 10:00:00 web1 app {"status":503}"#, "app", br#"{"status":503}"#),
    (br#"<11>Jan  5 10:00:00 web1 app[7] {"status":503}"#, "app", br#"{"status":503}"#),
    (br#"<11>Jan  5 10:00:00 app[7] {"status":503}"#, "app", br#"{"status":503}"#),
    (b"<11>Jan  5 10:00:00 web1 app:   two", "app", b"  two"),
    (b"<11>Jan  5 10:00:00 web1 app:", "app", b""),
    (b"<11>Jan  5 10:00:00 web1", "", b""),
    (b"<11>Jan  5 10:00:00 web1 app : x", "app", b": x"),
    (br#"<11>Jan  5 10:00:00 web1 app[7]: @cee: {"status":503}"#, "app", br#"@cee: {"status":503}"#),
    (br#"<11>Jan  5 2027 10:00:00 web1 app: {"status":503}"#, "app", br#"{"status":503}"#),
    (br#"<11>2027 Jan  5 10:00:00 web1 app: {"status":503}"#, "app", br#"{"status":503}"#),
    (b"<11>Jan 5 10:00:00 web1 app: x", "app", b"x"),
    (b"<11>Jan 05 10:00:00.123 web1 app: x", "app", b"x"),
    (b"<11>JAN 05 10:00:00: web1 app: x", "app", b"x"),
    (b"<11>Jan 05 2027 10:00:00: %ASA-4-1: Deny tcp", "%ASA-4-1", b"Deny tcp"),
    (b"<11> Jan  5 10:00:00 web1 app: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 UTC web1 app: x", "web1", b"app: x"),
    (b"<11>Jan  5 10:00:00", "", b""),
    (b"<11>2027-01-05T10:00:00.5+01:00 web1 app[7]: x", "app", b"x"),
    (b"<11>web1 app: x", "app", b"x"),
    (b"<11>web1 app[7] x", "app", b"x"),
    (b"<11>app[7] x", "app", b"x"),
    (b"<11>app:x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 10.0.1.7 app: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 web1 kernel: [1.5] oom", "kernel", b"[1.5] oom"),
    (b"<11>Jan  5 10:00:00 web1 docker/3f2a[8]: x", "docker", b"x"),
    (b"<11>Jan  5 10:00:00 web1 /usr/sbin/cron[8]: x", "", b"x"),
    (b"<11>Jan  5 10:00:00 web1 (systemd): x", "(systemd)", b"x"),
    (b"<11>Jan  5 10:00:00 web1 \xc3\xbcber: x", "", b"x"),
    (b"<11>Jan  5 10:00:00 web1 app: x \n", "app", b"x "),
    (b"<11>Jan  5 10:00:00 web1 last message repeated 2 times", "last", b"message repeated 2 times"),
    (b"<11>1 - - - - - - x", "-", b"x"),
    (b"<11>1 - web1 app - - -", "app", b""),
    (br#"<11>1 - web1 app - - [a b="c"]"#, "app", b""),
    (br#"<11>1 - web1 app - - [a b="c"]x"#, "app", b"x"),
    (b"<11>1 - web1 app - - -  x", "app", b" x"),
    (b"<11>1 - web1 app - - no data", "app", b"no data"),
    (b"<11>1 - web1 app - - [INFO] x", "app", b"x"),
    (b"<11>1 - web1 app[7] - - - x", "app", b"x"),
    (b"<11>1 - web1 a:b - - - x", "a", b"x"),
    (br#"{"status":503}"#, "", br#"{"status":503}"#),
    (b"[1, 2]", "", b"[1, 2]"),
    (b"Jan  5 10:00:00 web1 app[7]: x", "app", b"x"),
    (b"<11>[1, 2]", "", b"[1, 2]"),
    (b"<11>[ERROR] no payment", "", b"[ERROR] no payment"),
    (b"<11>", "", b""),
    (b"<999>app: x", "", b"<999>app: x"),
    (b"<011>app: x", "app", b"x"),
    (br#"<11>web1 app {"status":503}"#, "app", br#"{"status":503}"#),
];

/// Lines for which rsyslog has another result.
#[rustfmt::skip]
pub(crate) const UNLIKE_RSYSLOG: &[Sample] = &[
    // Without a time, rsyslog takes the first two words of any message for a host and a tag.
    (b"<11>ERROR the payment has failed\0", "", b"ERROR the payment has failed"),
    (b"<11>done\0", "", b"done"),
    (b"<11>2027-01-08 16:55:01,123 ERROR no payment\0", "", b"2027-01-08 16:55:01,123 ERROR no payment"),
    (b"<6>GET /cart 503\n", "", b"GET /cart 503"),
    (b"<134>GET /cart 503\n", "", b"GET /cart 503"),
    (b"<11>May I have a word", "", b"May I have a word"),
    (b"<11>level=error msg=no", "", b"level=error msg=no"),
    (br#"<11>level=error msg="failed: no payment""#, "", br#"level=error msg="failed: no payment""#),
    (b"<11>see http://a/b", "", b"see http://a/b"),
    (br#"<11>ERROR {"status":503}"#, "", br#"ERROR {"status":503}"#),
    (b"<11>1 payment has failed for a user today", "", b"1 payment has failed for a user today"),
    // It does so without a priority too, although such a datagram is not syslog.
    (b"GET /cart 503\n", "", b"GET /cart 503"),
    (b"2027-01-08T16:54:03.947971+00:00 GET /cart 503\n", "", b"2027-01-08T16:54:03.947971+00:00 GET /cart 503"),
    (b"ERROR the payment has failed", "", b"ERROR the payment has failed"),
    (b"app: x", "", b"app: x"),
    (b"web1 app: x", "", b"web1 app: x"),
    (b"errors:1|c", "", b"errors:1|c"),
    // rsyslog takes the start of JSON for a tag, or the end of a tag for the message.
    (br#"<11>Jan  5 10:00:00 {"status":503}"#, "", br#"{"status":503}"#),
    (br#"<11>Jan  5 10:00:00 app {"status":503}"#, "", br#"{"status":503}"#),
    (br#"<11>Jan  5 10:00:00 web1 {"a": 1}"#, "", br#"{"a": 1}"#),
    (br#"<11>Jan  5 10:00:00 web1 @cee: {"status":503}"#, "", br#"@cee: {"status":503}"#),
    (br#"<11>Jan  5 10:00:00 web1 shop:worker[3]: {"status":503}"#, "shop", br#"{"status":503}"#),
    // rsyslog does not know these times, hosts and spaces, and leaves a part of the header in the message.
    (b"<11>2027-01-05T10:00:00 web1 app[7]: x", "app", b"x"),
    (b"<11>2027-01-05T10:00:00+0100 web1 app[7]: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 fe80::1 app: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 web1. app: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 (none) app: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00 web1  app: x", "app", b"x"),
    (b"<11>Jan  5 10:00:00  web1 app: x", "app", b"x"),
    (b"<11> app: x", "app", b"x"),
    (br#"<11>Jan  5 10:00:00 2027 web1 app: {"status":503}"#, "app", br#"{"status":503}"#),
    // rsyslog keeps a byte order mark, a carriage return and a second line break, which defeat `startsWith` and `endsWith`.
    (b"<11>1 - web1 app - - - \xef\xbb\xbfERROR x", "app", b"ERROR x"),
    (b"<11>1 - web1 app - - [a b=\"c\"] \xef\xbb\xbfERROR x", "app", b"ERROR x"),
    (b"<11>Jan  5 10:00:00 web1 app: \xef\xbb\xbfx", "app", b"x"),
    (b"<11>Jan  5 10:00:00 web1 app: x\r\n", "app", b"x"),
    (b"<11>Jan  5 10:00:00 web1 app: x\ny\n\n", "app", b"x\ny"),
    // The header is cut off.
    (br#"<11>1 - web1 app - - [a b="c"#, "app", br#"[a b="c"#),
    (b"<11>1 - web1", "", b""),
];
