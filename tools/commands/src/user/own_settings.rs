//! Carries the settings that a user has added to a client's file over to the file that replaces it. Pure.

/// What the keys of a login begin with. Those of another kind of login must go, as must the old secret.
const LOGIN_KEYS: [&str; 5] = ["sasl.", "ssl.key", "ssl.certificate.", "ssl.truststore.", "ssl.ca."];
/// What precedes them in a Connect worker's file, and in environment variables.
const PREFIXES: [&str; 5] = ["", "producer.", "consumer.", "admin.", "kafka."];

/// `new`, followed by the lines of `old` that neither it nor an earlier login accounts for.
pub fn carry_over(old: &str, new: &str) -> String {
    let written = Vec::from_iter(settings(new).into_iter().map(key_of));

    let mut text = new.to_owned();
    for setting in settings(old) {
        let key = key_of(setting);
        if !written.contains(&key) && !is_of_login(&key) {
            text += setting;
        }
    }
    text
}

/// The lines of a file, each with its continuations and its line end.
fn settings(text: &str) -> Vec<&str> {
    let mut settings = Vec::new();
    let mut start = 0;
    let mut end = 0;
    for line in text.split_inclusive('\n') {
        end += line.len();
        let setting = &text[start..end];

        let backslashes = line.trim_end_matches(['\r', '\n']).bytes().rev().take_while(|byte| *byte == b'\\');
        let continues = backslashes.count() % 2 == 1 && !is_comment(setting) && end < text.len();
        if !continues {
            settings.push(setting);
            start = end;
        }
    }
    settings
}

fn is_comment(setting: &str) -> bool {
    setting.trim_start().starts_with(['#', '!'])
}

/// A setting's key, as a property. A comment stands for itself.
fn key_of(setting: &str) -> String {
    let setting = setting.trim();
    if is_comment(setting) {
        return setting.to_owned();
    }

    let setting = setting.trim_prefix("export ");
    let key = setting.split(['=', ':', ' ', '\t']).next().unwrap_or_default();
    key.to_lowercase().replace('_', ".")
}

fn is_of_login(key: &str) -> bool {
    let mut bare_keys = PREFIXES.iter().filter_map(|prefix| key.strip_prefix(prefix));
    bare_keys.any(|bare| LOGIN_KEYS.iter().any(|login| bare.starts_with(login)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "# Keep this file private.\nsecurity.protocol=SSL\nssl.keystore.key=new\\\n  key\n";

    #[test]
    fn own_settings_stay_and_the_old_login_goes() {
        let login = "# Keep this file private.\nsecurity.protocol = SASL_SSL\r\nsasl.jaas.config=old \\\n secret;\n\
            producer.sasl.mechanism=PLAIN\nexport KAFKA_SASL_PASSWORD=old\n";
        let own = "\n# Mine \\\nplugin.path=/a,\\\r\n  /b\r\ndatabase.ssl.key=c:\\\\\nproducer.acks: all";

        let renewed = carry_over(&format!("{login}{own}"), NEW);
        assert_eq!(renewed, format!("{NEW}{own}"));
        assert_eq!(carry_over(&renewed, NEW), renewed);
        assert_eq!(carry_over(NEW, NEW), NEW);
    }
}
