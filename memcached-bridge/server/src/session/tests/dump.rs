use super::*;

#[test]
fn items_are_listed_as_by_memcached() {
    let server = server();
    reply_to(&server, "set a 0 0 1\r\n1\r\nset b%c:d 5 100 3\r\nabc\r\nms AAEC 2 b\r\nhi\r\nget a\r\n");
    let lines = |command| {
        let reply = reply_to(&server, command);
        let mut lines: Vec<String> = reply.split_inclusive('\n').map(str::to_owned).collect();
        let end = lines.pop();
        lines.sort_unstable();
        (lines, end.unwrap())
    };
    // The clock stands at the beginning of 1970.
    let metadata = [
        "key=%00%01%02 exp=-1 la=0 cas=3 fetch=no cls=1 size=64 flags=0\n",
        "key=a exp=-1 la=0 cas=1 fetch=yes cls=1 size=61 flags=0\n",
        "key=b%25c%3Ad exp=100 la=0 cas=2 fetch=no cls=1 size=71 flags=5\n",
    ];
    assert_eq!(
        lines("lru_crawler metadump all\r\n"),
        (metadata.map(str::to_owned).into(), "END\r\n".to_owned())
    );
    let commands = ["mg AAEC b\r\n", "mg a\r\n", "mg b%c:d\r\n"];
    assert_eq!(
        lines("lru_crawler mgdump hash\r\n"),
        (commands.map(str::to_owned).into(), "EN\r\n".to_owned())
    );
    assert_eq!(
        reply_to(&server, "lru_crawler metadump 2\r\nlru_crawler mgdump 2,3\r\nmn\r\n"),
        "END\r\nEN\r\nMN\r\n"
    );
    let refused = datagrams(&server, b"lru_crawler metadump all\r\n", usize::MAX).unwrap();
    assert!(refused[0].ends_with(b"CLIENT_ERROR lru crawler disabled\r\n"));
}

#[test]
fn a_long_list_comes_in_several_calls_between_which_others_write() {
    let (server, mut session) = (server(), Session::new());
    const ITEMS: usize = 20_000;
    (0..ITEMS).for_each(|number| _ = reply_to(&server, &format!("set key{number} 0 0 1\r\n1\r\n")));
    let (input, mut listed, mut calls) = (b"lru_crawler metadump all\r\nmn\r\n", Vec::new(), 0);
    let mut rest = &input[..];
    while !rest.is_empty() {
        let mut out = Vec::new();
        let progress = session.receive(rest, &server, Now::default(), &mut out);
        assert!(out.len() < OUTPUT_BYTES + 16 * 1024);
        assert_eq!(session.is_between_requests(), progress.consumed > 0);
        rest = &rest[progress.consumed..];
        listed.extend(out);
        calls += 1;
        reply_to(&server, &format!("set key{calls} 0 0 7\r\nchanged\r\nset new{calls} 0 0 1\r\n1\r\n"));
    }
    let listed = String::from_utf8(listed).unwrap();
    let keys = listed.lines().filter(|line| line.starts_with("key=key")).count();
    assert!(listed.ends_with("END\r\nMN\r\n") && calls > 3, "{calls} calls");
    assert_eq!(keys, ITEMS);
}
