//! `postgres://` URLs, with the meaning that libpq gives them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

use super::{Server, Tls, Trust};

/// Default time after which the next host of a URL is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The directories of the socket for a URL without a host: that of most distributions, and that of
/// PostgreSQL's own builds.
const SOCKET_DIRS: &str = "/var/run/postgresql,/tmp";

/// Parameters that the driver reads, with their defaults.
const PASSED: [(&str, &str); 12] = [
    ("user", ""),
    ("dbname", ""),
    ("options", ""),
    ("application_name", "millpond"),
    ("channel_binding", ""),
    ("sslnegotiation", ""),
    ("connect_timeout", ""),
    ("tcp_user_timeout", ""),
    ("keepalives", ""),
    ("keepalives_idle", "15"),
    ("keepalives_interval", "3"),
    ("keepalives_retries", "5"),
];

/// Parameters that change nothing for a volume, and protect nothing.
const IGNORED: [&str; 11] = [
    "client_encoding",
    "fallback_application_name",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "load_balance_hosts",
    "max_protocol_version",
    "ssl_max_protocol_version",
    "sslcertmode",
    "sslcompression",
    "sslsni",
];

/// Decoded values by their keys. Each one is removed when it is used.
type Parameters = BTreeMap<String, String>;

/// Parses what follows the scheme. No error repeats a value.
pub(super) fn parse(text: &str) -> Result<Server, String> {
    let (login, rest) = text.rsplit_once('@').unwrap_or(("", text));
    if login.contains(['/', '?']) {
        return Err("write /, ? and @ in a user name or password as %2F, %3F and %40".into());
    }
    let (user, mut password) = login.split_once(':').unwrap_or((login, ""));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (mut given, mut shown) = (Parameters::new(), Vec::new());
    for pair in query.split_terminator('&') {
        let (key, value) = pair.split_once('=').ok_or("a parameter lacks its =")?;
        let key = match &*decode(key) {
            "password" => {
                password = value;
                continue;
            }
            "keepalives_count" => "keepalives_retries".to_owned(),
            key => key.to_owned(),
        };
        let value = match given.get(&key) {
            Some(earlier) if key == "host" || key == "port" => {
                format!("{earlier},{}", decode(value))
            }
            _ => decode(value),
        };
        given.insert(key, value);
        shown.push(pair);
    }
    let mut parameters = parse_place(place)?;
    parameters.insert("user".into(), decode(user));
    parameters.extend(given);
    parameters.retain(|key, value| !value.is_empty() && !IGNORED.contains(&&**key));

    let (mode, tls) = take_tls(&mut parameters)?;
    let mut hosts = take_hosts(&mut parameters, mode)?;
    refuse_rest(&parameters)?;
    let connect_timeout = hosts.first().and_then(Config::get_connect_timeout);
    let connect_timeout = connect_timeout.copied().unwrap_or(CONNECT_TIMEOUT);
    for host in &mut hosts {
        host.connect_timeout(connect_timeout);
        if !password.is_empty() {
            host.password(percent_decode_str(password).collect::<Vec<_>>());
        }
    }
    let at = if user.is_empty() { "" } else { "@" };
    let (user, query) = (user.replace('@', "%40"), shown.join("&"));
    let url = format!("postgres://{user}{at}{place}?{query}");
    Ok(Server {
        url: url.trim_end_matches('?').to_owned(),
        hosts,
        connect_timeout,
        password_file: None,
        tls,
    })
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Parses `HOST:PORT,HOST:PORT/DATABASE`, of which each part is optional.
fn parse_place(place: &str) -> Result<Parameters, String> {
    let (authority, name) = place.split_once('/').unwrap_or((place, ""));
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for address in authority.split(',') {
        let (host, port) = match address.strip_prefix('[') {
            Some(rest) => rest.split_once(']').ok_or("an IPv6 address lacks its ]")?,
            None => address.split_once(':').unwrap_or((address, "")),
        };
        hosts.push(host);
        ports.push(port.trim_start_matches(':'));
    }
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let parts = [("host", &*hosts), ("port", &*ports), ("dbname", name)];
    Ok(parts.map(|(key, it)| (key.to_owned(), decode(it))).into())
}

/// Returns the mode for the driver, and the rules for certificates.
fn take_tls(parameters: &mut Parameters) -> Result<(SslMode, Tls), String> {
    let mut take = |key: &str| parameters.remove(key);
    let is_required =
        (take("ssl").as_deref() == Some("true")) | (take("requiressl").as_deref() == Some("1"));
    let (mode, root) = (take("sslmode"), take("sslrootcert"));
    let default = if is_required { "require" } else { "prefer" };
    let (mode, trust) = match (mode.as_deref().unwrap_or(default), root.as_deref()) {
        ("disable", _) => (SslMode::Disable, Trust::Nothing),
        ("verify-full", _) | (_, Some("system")) => (SslMode::Require, Trust::IssuerAndName),
        ("allow" | "prefer", None) => (SslMode::Prefer, Trust::Nothing),
        ("require", None) => (SslMode::Require, Trust::Nothing),
        ("allow" | "prefer" | "require" | "verify-ca", _) => (SslMode::Require, Trust::Issuer),
        _ => return Err("sslmode is disable, prefer, require, verify-ca or verify-full".into()),
    };
    let client_files = match (take("sslcert"), take("sslkey")) {
        (Some(chain), key) => Some((PathBuf::from(&chain), key.unwrap_or(chain).into())),
        (None, Some(_)) => return Err("sslkey needs sslcert=FILE".into()),
        (None, None) => None,
    };
    let minimum = take("ssl_min_protocol_version");
    let tls = Tls {
        trust,
        trusts_host: trust == Trust::IssuerAndName && root.as_ref().is_none_or(|it| it == "system"),
        has_default_root: root.is_none(),
        root_file: root.filter(|it| it != "system").map(PathBuf::from),
        client_files,
        needs_tls13: minimum.is_some_and(|it| it.eq_ignore_ascii_case("TLSv1.3")),
    };
    Ok((mode, tls))
}

/// Returns the settings of the driver for each host.
fn take_hosts(parameters: &mut Parameters, mode: SslMode) -> Result<Vec<Config>, String> {
    // The sessions of a volume are rows, so only a primary will do.
    let mut common = "target_session_attrs=read-write".to_owned();
    for (key, default) in PASSED {
        common += &setting(key, parameters.remove(key).as_deref().unwrap_or(default));
    }
    let [hosts, addresses, ports] = ["host", "hostaddr", "port"].map(|key| parameters.remove(key));
    let hosts = hosts.as_deref().or(addresses.as_deref());
    let [hosts, addresses, ports] = [
        hosts.unwrap_or(SOCKET_DIRS),
        addresses.as_deref().unwrap_or_default(),
        ports.as_deref().unwrap_or_default(),
    ]
    .map(|list| list.split(',').collect::<Vec<_>>());
    if ![1, hosts.len()].contains(&ports.len())
        || addresses != [""] && addresses.len() != hosts.len()
    {
        return Err("the numbers of hosts, addresses and ports differ".into());
    }
    let configure = |(index, host): (usize, &&str)| {
        let address = addresses.get(index).copied().unwrap_or_default();
        let text = [
            setting("host", if host.is_empty() { address } else { host }),
            setting("hostaddr", address),
            setting("port", ports[index % ports.len()]),
        ];
        let parsed = (common.clone() + &text.concat()).parse::<Config>();
        let mut config = parsed.map_err(|error| millpond_proto::error::error_chain(&error))?;
        // A Unix socket has no TLS, whatever the mode.
        let is_socket = host.starts_with('/') && address.is_empty();
        config.ssl_mode(if is_socket { SslMode::Disable } else { mode });
        Ok(config)
    };
    hosts.iter().enumerate().map(configure).collect()
}

/// Returns ` key='value'`, or nothing for an empty value.
fn setting(key: &str, value: &str) -> String {
    match &*value.replace('\\', r"\\").replace('\'', r"\'") {
        "" => String::new(),
        quoted => format!(" {key}='{quoted}'"),
    }
}

/// Refuses the parameters that ask for something which a connection would not have.
fn refuse_rest(parameters: &Parameters) -> Result<(), String> {
    let check = |(key, value): (&String, &String)| match (&**key, &**value) {
        ("target_session_attrs", "any" | "read-write" | "primary" | "prefer-standby")
        | ("gssencmode", "disable" | "prefer") => Ok(()),
        ("target_session_attrs", _) => Err("a volume needs target_session_attrs=primary".into()),
        ("passfile", _) => Err("give the option database_password_file for passfile".into()),
        _ => Err(format!("its parameter {key} is not supported; remove it")),
    };
    parameters.iter().try_for_each(check)
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::Host;

    use super::*;

    #[test]
    fn parameters_override_the_hosts_and_ports_before_them() {
        let tcp = |name: &str, port: u16| (Host::Tcp(name.into()), vec![port]);
        let socket = (Host::Unix("/run/it's".into()), vec![7]);
        for (text, expected) in [
            ("u@db/v?port=7", vec![tcp("db", 7)]),
            ("a:1,[::1]:2/v", vec![tcp("a", 1), tcp("::1", 2)]),
            ("a,b/v?port=7", vec![tcp("a", 7), tcp("b", 7)]),
            ("db:7/v?host=a,b", vec![tcp("a", 7), tcp("b", 7)]),
            ("/v?hostaddr=127.0.0.1&port=7", vec![tcp("127.0.0.1", 7)]),
            ("%2Frun%2Fit's:7/v", vec![socket]),
        ] {
            let hosts = parse(text).expect(text).hosts;
            let place = |it: &Config| (it.get_hosts()[0].clone(), it.get_ports().to_vec());
            assert_eq!(hosts.iter().map(place).collect::<Vec<_>>(), expected);
            assert_eq!(hosts[0].get_dbname(), Some("v"));
        }
    }

    #[test]
    fn a_protection_that_a_connection_would_lack_is_refused() {
        for query in ["gssencmode=require", "sslcrl=/crl", "sslmode=full"] {
            let cause = parse(&format!("db/v?{query}")).expect_err(query);
            assert!(cause.contains(query.split('=').next().unwrap()), "{cause}");
        }
    }
}
