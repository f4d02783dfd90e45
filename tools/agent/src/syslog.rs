//! The header of a syslog message: RFC 5424, RFC 3164, and the dialects of relays, switches and firewalls.
//! Pure.
//!
//! A record's value is the message as it came, and the fields found here become record headers. A message
//! that isn't syslog is shipped without them.

use core::net::Ipv6Addr;
use std::sync::LazyLock;

use bytes::Bytes;
use regex::Regex;

/// A header is looked for in this many bytes at the front of a message.
const HEADER_LIMIT: usize = 1_024;
/// Facility 23, severity 7.
const PRIORITY_LIMIT: u8 = 191;
const TIME: &str = "syslog-time";
const HOST: &str = "syslog-host";
/// Words after a time that are taken for its zone, not for a host or a tag.
const ZONES: [&str; 26] = [
    "UTC", "GMT", "BST", "CET", "CEST", "MET", "MEST", "EET", "EEST", "MSK", "IST", "SGT", "HKT", "JST",
    "KST", "AEST", "AEDT", "DST", "EST", "EDT", "CST", "CDT", "MST", "MDT", "PST", "PDT",
];

/// A date with the month's name or in numbers, a time of day, and perhaps an offset.
static TIMESTAMP: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u)^
        (?: (?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)\ )? (?:\d{4}\ )? [A-Za-z]{3}\ +\d{1,2} (?:,?\ \d{4})? \ +
          | \d{4}[-/:]\d{1,2}[-/:]\d{1,2} [Tt\ -]
          | \d\d/\d\d/\d{4} [\ :] )
        \d{1,2}:\d\d:\d\d (?:[.,:]\d{1,9})? (?: [Zz] | \ ?[+-]\d\d(?::?\d\d)? )?";
    Regex::new(pattern).expect("a valid pattern")
});

type Fields<'a> = Vec<(&'static str, &'a str)>;

/// The fields of a message's header, as record headers.
pub fn headers(message: &Bytes) -> Vec<(&'static str, Bytes)> {
    let front = &message[..message.len().min(HEADER_LIMIT)];
    let text = front.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let text = text.trim_start_matches(['\u{feff}', ' ']);

    let mut headers = Vec::new();
    let mut fields = Fields::new();
    if let Some((priority, rest)) = priority(text) {
        headers.push(("facility", Bytes::from((priority / 8).to_string())));
        headers.push(("severity", Bytes::from((priority % 8).to_string())));
        if let Some(rest) = rest.strip_prefix("1 ") {
            rfc5424(rest, &mut fields);
        } else if let Some((time, host)) = key_values(rest) {
            headers.push((TIME, time.into()));
            fields.push((HOST, host));
        } else {
            rfc3164(rest.trim_start(), &mut fields);
        }
    } else if text.starts_with(char::is_alphabetic) && TIMESTAMP.is_match(text) {
        // A line of a syslog file. A numeric date doesn't count here: any program's log line may begin with
        // one.
        rfc3164(text, &mut fields);
    }

    let present = fields.into_iter().filter(|(_, value)| !matches!(*value, "" | "-"));
    headers.extend(present.map(|(name, value)| (name, message.slice_ref(value.as_bytes()))));
    headers
}

/// The value of `<PRI>`, and the rest.
fn priority(text: &str) -> Option<(u8, &str)> {
    let (digits, rest) = text.strip_prefix('<')?.split_once('>')?;
    Some((digits.parse().ok().filter(|value| *value <= PRIORITY_LIMIT)?, rest))
}

/// `TIMESTAMP HOSTNAME APP-NAME PROCID MSGID`. Some devices begin their `key=value` text before the last
/// fields.
fn rfc5424<'a>(text: &'a str, fields: &mut Fields<'a>) {
    let words = text.split(' ').take_while(|word| !word.contains('='));
    fields.extend([TIME, HOST, "app", "procid", "msgid"].into_iter().zip(words));
}

/// The time and host of FortiGate and Sophos firewalls, whose whole message is `key=value` pairs.
fn key_values(text: &str) -> Option<(String, &str)> {
    if !word(text).0.contains('=') {
        return None;
    }
    let value = |key: &str| {
        let (at, _) =
            text.match_indices(key).find(|(at, _)| *at == 0 || text[..*at].ends_with([' ', ',']))?;
        let rest = &text[at + key.len()..];
        rest.strip_prefix('"')
            .map_or_else(|| rest.split([' ', ',']).next(), |quoted| quoted.split('"').next())
    };
    let host = value("devname=").or_else(|| value("device_name=")).unwrap_or_default();
    Some((format!("{} {}", value("date=")?, value("time=")?), host))
}

/// `TIME HOST TAG[PID]:`, of which each part may be missing, or Cisco's `COUNTER: HOST: TIME: TAG:`.
fn rfc3164<'a>(text: &'a str, fields: &mut Fields<'a>) {
    let counted = skip_counters(text);
    let rest = if let Some((time, rest)) = timestamp(counted, counted.len() < text.len()) {
        let (host, rest) = rest.strip_prefix(':').map_or_else(|| host(rest.trim_start()), |rest| ("", rest));
        fields.extend([(TIME, time), (HOST, host)]);
        rest
    } else if let Some((host, time, rest)) = host_before_time(counted) {
        fields.extend([(TIME, time), (HOST, host)]);
        rest
    } else {
        // Without a time, the first word is a host only if an unmistakable tag follows it.
        let (host, rest) = host(counted);
        let is_header = is_mnemonic(rest) || word(rest).0.ends_with("]:");
        if is_header {
            fields.push((HOST, host));
            rest
        } else {
            counted
        }
    };
    tag(rest.trim_start_matches([' ', ':']), fields);
}

/// The first word, and what follows the spaces after it.
fn word(text: &str) -> (&str, &str) {
    text.split_once(' ').map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// Skips Cisco's message counter, sequence number and uptime. A disabled counter leaves its colon.
fn skip_counters(mut text: &str) -> &str {
    loop {
        let (first, rest) = word(text);
        if !first.ends_with(':') || !first.bytes().all(|byte| byte.is_ascii_digit() || byte == b':') {
            return text.trim_prefix(':');
        }
        text = rest;
    }
}

/// The timestamp at the front with a zone and year that follow it, and the rest. On a `cisco` device the zone
/// has whatever name its administrator gave it.
fn timestamp(text: &str, cisco: bool) -> Option<(&str, &str)> {
    // Cisco marks the time of a clock that isn't synchronised.
    let text = text.trim_start_matches(['*', '.']);
    let mut end = TIMESTAMP.find(text)?.end();
    while let Some(rest) = text[end..].strip_prefix(' ') {
        let next = word(rest).0;
        let name = next.trim_suffix(':');
        let is_year = name.parse().is_ok_and(|year: u16| (1970..2100).contains(&year));
        let is_zone = cisco && next.ends_with(':') && name.starts_with(char::is_alphabetic);
        if !is_year && !is_zone && !ZONES.contains(&name) {
            break;
        }
        end += 1 + name.len();
    }
    Some(text.split_at(end))
}

/// `HOST: TIME:` of Cisco IOS, or `HOST NODE:TIME:` of IOS XR: the host, the time and the rest.
fn host_before_time(text: &str) -> Option<(&str, &str, &str)> {
    let is_node = |text: &str| word(text).0.contains("/CPU");
    let (host, rest) = if is_node(text) { ("", text) } else { word(text) };
    let rest = if is_node(rest) { rest.split_once(':')?.1 } else { skip_counters(rest) };
    let (time, rest) = timestamp(rest, true)?;
    let rest = rest.trim_start().strip_prefix(':').filter(|rest| rest.contains('%'))?;
    Some((host.trim_suffix(':'), time, rest))
}

/// The host at the front, which is empty if the first word can't be one, and the rest.
fn host(text: &str) -> (&str, &str) {
    // AIX.
    if let Some(found) = text.strip_prefix("Message forwarded from ").and_then(|rest| rest.split_once(": ")) {
        return found;
    }

    let (first, rest) = word(text);
    let name = match first.strip_suffix(':') {
        Some(name) if is_mnemonic(rest) => name,
        _ => first,
    };
    let address = name.trim_matches(['[', ']']);
    if address.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()) {
        (address, rest)
    } else if name.contains([':', '[', '=', '{']) {
        ("", text)
    } else {
        (name, rest)
    }
}

/// Whether the text begins like `%ASA-6-302013:`.
fn is_mnemonic(text: &str) -> bool {
    let first = word(text.trim_start_matches([' ', ':'])).0;
    first.starts_with('%') && first.ends_with(':')
}

/// `APP:` or `APP[PID]`; the text may follow without a space.
fn tag<'a>(text: &'a str, fields: &mut Fields<'a>) {
    let first = word(text).0;
    let is_name = |name: &str| !name.is_empty() && !name.contains(['=', '{', '"', '|']);
    if let Some((app, rest)) = first.split_once('[')
        && let Some((procid, rest)) = rest.split_once(']')
        && is_name(app)
        && (rest.is_empty() || rest.starts_with(':'))
    {
        fields.extend([("app", app), ("procid", procid)]);
    } else if let Some(app) = first.strip_suffix(':').filter(|app| is_name(app)) {
        fields.push(("app", app));
    } else if let Some((app, rest)) = first.split_once(':')
        && is_name(app)
        && !app.starts_with(char::is_numeric)
        && !rest.starts_with("//")
    {
        fields.push(("app", app));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A message, and its time, host, app, procid and msgid.
    const DIALECTS: &str = r#"
<165>1 2003-10-11T22:14:15.003Z db7 app - ID47 [x@1 a="b"] text => 2003-10-11T22:14:15.003Z|db7|app||ID47
<14>1 - 2001:db8:: app 7 ID => |2001:db8::|app|7|ID
<134>1 1380664922.58 MX84 flows src=192.0.2.1 dst=192.0.2.2 => 1380664922.58|MX84|flows
<34>Oct 11 22:14:15 db7 su: failed => Oct 11 22:14:15|db7|su
<34>Oct 11 22:14:15.123 db7 su:failed => Oct 11 22:14:15.123|db7|su
<13>Feb  5 17:32:18 cron[42]: run => Feb  5 17:32:18||cron|42
<13>Feb  5 17:32:18 CRON: run => Feb  5 17:32:18||CRON
<30>2025-08-22T19:11:51.618207+09:00 db7 sshd[411]: up => 2025-08-22T19:11:51.618207+09:00|db7|sshd|411
<30>2025-08-22T19:11:51Z sshd[411]: up => 2025-08-22T19:11:51Z||sshd|411
<30>2025-08-22 19:11:51,5 db7 postfix/smtpd[4] up => 2025-08-22 19:11:51,5|db7|postfix/smtpd|4
<30>Sep 11 13:56:05 2001:db8::a:1 named[16]: x => Sep 11 13:56:05|2001:db8::a:1|named|16
<38>2017-05-24T13:09:46 fe80::1%eth0 prg[1]: x => 2017-05-24T13:09:46|fe80::1%eth0|prg|1
<30>Sep 11 13:56:05 fe80:: named: x => Sep 11 13:56:05|fe80::|named
<30>Aug 22 2025 19:11:51 fw1 : %ASA-6-1: built => Aug 22 2025 19:11:51|fw1|%ASA-6-1
<30>Aug 22 2025 19:11:51: %ASA-6-1: built => Aug 22 2025 19:11:51||%ASA-6-1
<30>fw1 %ASA-6-1: built => |fw1|%ASA-6-1
Jul 22 2020 13:17:43 fw1  %FTD-1-430003: x => Jul 22 2020 13:17:43|fw1|%FTD-1-430003
<190>589265: Feb  8 18:55:31.306: %SEC-6-LOG: x => Feb  8 18:55:31.306||%SEC-6-LOG
<188>17: sw1: Nov 23 22:23:27.833 NewYork: %SW-4-FLAP: x => Nov 23 22:23:27.833 NewYork|sw1|%SW-4-FLAP
<190>42: 41: *Feb 28 2010 00:20:10 UTC: %SYS-5-I: x => Feb 28 2010 00:20:10 UTC||%SYS-5-I
<189>82: 00:20:10: %SYS-5-I: x => ||%SYS-5-I
<189>: 2025 Aug 22 19:11:51 UTC: %ETHPORT-5-UP: x => 2025 Aug 22 19:11:51 UTC||%ETHPORT-5-UP
<187>9: r1 RP/0/RSP0/CPU0:Aug 22 19:11:51.1 UTC: ifmgr[23]: %PKT-3-UP : x => Aug 22 19:11:51.1 UTC|r1|ifmgr|23
<181> Sep 8 18:11:57 ISE-1 CISE_Failed 0002 1 0 => Sep 8 18:11:57|ISE-1
<189>Aug 22 19:11:51 2025 sw2 %%10SHELL/5/LOGIN: x => Aug 22 19:11:51 2025|sw2|%%10SHELL/5/LOGIN
<30>2019:11:06-00:08:03 utm ulogd[4]: x => 2019:11:06-00:08:03|utm|ulogd|4
<189>date=2024-04-02 time=19:53:43 devname="fg 1" eventtime=17 => 2024-04-02 19:53:43|fg 1
<12>Mar 31 22:50:49 pa.example 1,2020/03/31 22:50:49,x => Mar 31 22:50:49|pa.example
<13>Aug 22 19:11:51 Message forwarded from aix1: su: x => Aug 22 19:11:51|aix1|su
<13>Aug 22 19:11:51 db7 {"a":1} => Aug 22 19:11:51|db7
<13>app: 2025-08-22 19:11:51 INFO: x => ||app
<13>db7 app[3]: x => |db7|app|3
<38>User logged in. User: x =>
2025-08-22 19:11:51 INFO not syslog =>
<999>x: y =>"#;

    #[test]
    fn the_fields_of_every_dialect_are_found() {
        for (message, expected) in DIALECTS.lines().filter_map(|line| line.split_once(" =>")) {
            let headers = headers(&message.into());
            let found = [TIME, HOST, "app", "procid", "msgid"].map(|field| {
                let header = headers.iter().find(|(name, _)| *name == field);
                header.map(|(_, value)| String::from_utf8_lossy(value)).unwrap_or_default()
            });
            assert_eq!(found.join("|").trim_end_matches('|'), expected.trim(), "{message}");
        }
    }

    #[test]
    fn a_header_is_found_in_front_of_text_that_is_not_utf8() {
        let expected = [("facility", "20".into()), ("severity", "5".into()), ("app", "su".into())];
        assert_eq!(headers(&Bytes::from_static(b"<165>su: K\xf6ln")), expected);
    }

    proptest! {
        #[test]
        fn no_corrupt_message_panics(at in 0..80usize, noise in "[ü: \\[\\]%=\"]{0,3}", tail in any::<Vec<u8>>()) {
            for line in DIALECTS.lines().map(str::as_bytes) {
                let (front, back) = line.split_at(at.min(line.len()));
                headers(&[front, noise.as_bytes(), back].concat().into());
                headers(&[front, &tail].concat().into());
            }
        }
    }
}
