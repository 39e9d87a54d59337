//! Clients that people use, unchanged: the scripts of `clients/memcached`, against memcached itself, the node's embedded store, and
//! a pool of two servers behind the node.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::RackError;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::memcached::TcpClient;
use cluster_tests::proxied::Proxied;
use cluster_tests::rack::{Process, find_program, smartswitch_binary};
use cluster_tests::scratch::Scratch;

/// For all of a script; the first time, Go compiles its library.
const DEADLINE: Duration = Duration::from_secs(120);

/// A language with client libraries.
pub(crate) struct Language {
    /// The program that runs a script, and its arguments. Debian's libraries belong to Debian's interpreters.
    command: &'static [&'static str],
    /// The Debian packages that the scripts need.
    packages: &'static str,
}

/// The library is where Debian puts it; nothing is downloaded.
pub(crate) const GO: Language = Language {
    command: &[
        "env",
        "GO111MODULE=off",
        "GOPATH=/usr/share/gocode",
        "GOFLAGS=",
        "GOTOOLCHAIN=local",
        "go",
        "run",
    ],
    packages: "golang-github-bradfitz-gomemcache-dev",
};
pub(crate) const JAVA: Language = Language {
    command: &["java", "-XX:TieredStopAtLevel=1", "-cp", "/usr/share/java/spymemcached.jar"],
    packages: "libspymemcached-java",
};
pub(crate) const PERL: Language =
    Language { command: &["/usr/bin/perl"], packages: "libcache-memcached-perl" };
pub(crate) const PHP: Language =
    Language { command: &["/usr/bin/php"], packages: "php-cli php-memcache php-memcached" };
/// Debian's Python, which has the clients that apt installs.
pub(crate) const PYTHON: Language = Language {
    command: &["/usr/bin/python3"],
    packages: "python3-pymemcache python3-memcache python3-pylibmc",
};
pub(crate) const RUBY: Language = Language { command: &["/usr/bin/ruby"], packages: "ruby ruby-dalli" };

#[test]
fn gomemcache() {
    serves(&GO, "go/client.go", "text");
}

#[test]
fn spymemcached() {
    serves(&JAVA, "java/Client.java", "text");
}

#[test]
fn spymemcached_binary() {
    serves(&JAVA, "java/Client.java", "binary");
}

#[test]
fn cache_memcached() {
    serves(&PERL, "perl/client.pl", "text");
}

#[test]
fn php_memcached() {
    serves(&PHP, "php/client.php", "text");
}

#[test]
fn php_memcached_binary() {
    serves(&PHP, "php/client.php", "binary");
}

#[test]
fn pymemcache() {
    serves(&PYTHON, "python/client.py", "text");
}

#[test]
fn a_multi_get_has_the_values_of_the_servers_that_are_up() {
    let mut pool = Proxied::start("clients-dead-server", 3, "hash = \"md5\"").unwrap();
    let mut client = TcpClient::connect(pool.address()).unwrap();
    for number in 10..70 {
        let set = format!("set key-{number} 0 0 15\r\nvalue-of-key-{number}\r\n");
        assert_eq!(client.ask_text(&set, "\r\n").unwrap(), "STORED\r\n");
    }
    let lost = pool.servers[0].stat("curr_items").unwrap().unwrap();
    assert!((1..60).contains(&lost), "{lost}");
    pool.servers[0].kill();
    let (address, left) = (pool.address().to_string(), (60 - lost).to_string());
    for (language, script, protocol) in [
        (RUBY, "ruby/multiget.rb", "binary"),
        (PHP, "php/multiget.php", "text"),
        (PHP, "php/multiget.php", "binary"),
        (PYTHON, "python/multiget.py", "text"),
    ] {
        let variables =
            [("MEMCACHED_ADDRESS", &*address), ("MEMCACHED_PROTOCOL", protocol), ("MEMCACHED_FOUND", &left)];
        language.run(script, &variables, pool.directory());
    }
}

#[test]
fn long_all_clients_work_over_faulty_links() {
    let scratch = Scratch::new("clients-faulty").unwrap();
    crate::in_kernel::over_many_faulty_links(|address| {
        for (language, script, protocol) in [
            (GO, "go/client.go", "text"),
            (JAVA, "java/Client.java", "text"),
            (JAVA, "java/Client.java", "binary"),
            (PERL, "perl/client.pl", "text"),
            (PHP, "php/client.php", "text"),
            (PHP, "php/client.php", "binary"),
            (PYTHON, "python/client.py", "text"),
        ] {
            let variables = [("MEMCACHED_ADDRESS", &*address.to_string()), ("MEMCACHED_PROTOCOL", protocol)];
            language.run(script, &variables, scratch.path());
        }
    });
}

/// Runs the client against memcached, which shows that the script is right, and against the node in both its roles.
fn serves(language: &Language, script: &str, protocol: &str) {
    let name = format!("clients-{}-{protocol}", script.replace('/', "-"));
    let scratch = Scratch::new(&name).unwrap();
    let run = |what: &str, service: &Service| {
        println!("against {what}");
        let variables =
            [("MEMCACHED_ADDRESS", &*service.address().to_string()), ("MEMCACHED_PROTOCOL", protocol)];
        language.run(script, &variables, scratch.path());
    };
    let memcached = Service::memcached("memcached", scratch.path()).unwrap();
    run("memcached", &memcached);
    let embedded = embedded(scratch.path()).unwrap();
    run("the embedded node", &embedded);
    // Every key that is read twice is hot.
    let pool = Proxied::start(&format!("{name}-pool"), 2, "coherence = 'node'\nhot_threshold = 2").unwrap();
    run("a pool of two servers", &pool.node);
    for server in &pool.servers {
        assert!(server.stat("cmd_set").unwrap() > Some(0), "a server was not asked: {}", server.address());
    }
}

/// A node with its embedded store.
fn embedded(directory: &Path) -> Result<Service, RackError> {
    let (listen, admin) = (free_address()?, free_address()?);
    let arguments = ["run", "--listen", &listen.to_string(), "--admin", &admin.to_string()];
    Service::start("embedded", directory, listen, &smartswitch_binary()?, &arguments)
}

impl Language {
    /// Runs a script below `clients/memcached` with these environment variables. It has to end well.
    pub(crate) fn run(&self, script: &str, variables: &[(&str, &str)], directory: &Path) {
        let mut command = Command::new(find_program(self.command[0]).unwrap());
        // Cargo runs tests where their package is.
        command
            .args(&self.command[1..])
            .arg(Path::new("clients/memcached").join(script))
            .envs(variables.iter().copied());
        let mut process = Process::start("client", directory, &mut command).unwrap();
        let (status, log) = (process.wait_end(DEADLINE).unwrap(), process.log_tail());
        assert!(
            status.success(),
            "{command:?}: {status}\n{log}\nit needs: apt-get install {}",
            self.packages
        );
    }
}
