use super::*;
use crate::shared::entry::{KEY_BYTES_MAX, VALUE_BYTES_CEILING};

fn with(path: &str, text: &str) -> Result<Config, ConfigError> {
    let mut config = Config::lan();
    config.set(path, text).map(|()| config)
}

#[test]
fn set_parses_options_by_their_public_names() {
    assert_eq!(with("failureDetector.partners", "3").unwrap().detector.partners, 3);
    assert_eq!(with("failureDetector.threshold", "8.5").unwrap().detector.threshold, 8.5);
    assert_eq!(with("failureDetector.patienceMs", "1500").unwrap().detector.patience, ms(1_500));
    assert_eq!(with("failureDetector.model", "pekko").unwrap().detector.model, Model::Pekko);
    assert!(!with("failureDetector.lines", "false").unwrap().detector.lines);
    assert_eq!(with("gossip.style", "lazy-push").unwrap().gossip.style, Style::LazyPush);
    assert_eq!(with("antiEntropy.settleMs", "4000").unwrap().anti_entropy.settle_secs, 4);
    assert_eq!(with("joinTimeoutMs", "20").unwrap().join_timeout, ms(20));
    assert_eq!(with("locks.blockedMaxMs", "2000").unwrap().locks.blocked_max, 2_000_000);
    assert_eq!(with("locks.presumeDeadAfterMs", "10000").unwrap().locks.presume_dead_after, Some(10_000_000));
}

#[test]
fn set_rejects_unknown_options_and_invalid_values() {
    for (path, text) in [
        ("failureDetector.partners", "0"),
        ("failureDetector.partners", "1.5"),
        ("failureDetector.partners", "17"),
        ("failureDetector.threshold", "0"),
        ("failureDetector.threshold", "NaN"),
        ("antiEntropy.settleMs", "1500"),
        ("antiEntropy.settleMs", "61000"),
        ("gossip.style", "shout"),
        ("gossip.rumor", "true coin 0"),
        ("limits.storeBytesMax", "1023"),
        ("locks.blockedMaxMs", "999"),
    ] {
        assert_eq!(with(path, text).unwrap_err().path, path, "{text}");
    }
    for unknown in ["partners", "relays", "failureDetector.relays", ""] {
        assert!(with(unknown, "3").is_err(), "{unknown}");
    }
    let error = with("gossip.fanout", "20").unwrap_err();
    assert_eq!(error.to_string(), "gossip.fanout must be in 1..=16");
}

#[test]
fn only_random_styles_have_pure_rounds_and_stopping_rules() {
    let mut config = with("gossip.style", "push").unwrap();
    for (path, text) in [("gossip.flush", "false"), ("gossip.rumor", "false coin 3")] {
        assert_eq!(with(path, text).unwrap_err().path, "gossip.style");
        assert_eq!(config.set(path, text), Ok(()));
    }
    let rumor = Interest::Demers { feedback: false, loss: Loss::Coin, k: 3 };
    assert_eq!((config.gossip.flush, config.gossip.interest), (false, rumor));
}

#[test]
fn size_options_are_capped_at_the_protocol_limits() {
    assert!(with("limits.keyBytesMax", &KEY_BYTES_MAX.to_string()).is_ok());
    assert!(with("limits.keyBytesMax", &(KEY_BYTES_MAX + 1).to_string()).is_err());
    assert!(with("limits.valueBytesMax", &VALUE_BYTES_CEILING.to_string()).is_ok());
    assert!(with("limits.valueBytesMax", &(VALUE_BYTES_CEILING + 1).to_string()).is_err());
    assert_eq!(Config::lan().limits.datagram_bytes_max, BASE_DATAGRAM_BYTES);
}

#[test]
fn every_profile_is_valid() {
    for config in [Config::local(), Config::lan(), Config::wan()] {
        assert_eq!(config.check(), Ok(()));
    }
    let mut config = Config::lan();
    config.detector.relays = 0;
    assert_eq!(config.check().unwrap_err().path, "relays");
}

#[test]
fn extended_leases_keep_the_ratios_of_every_profile() {
    let in_margins = |c: &Config| [c.locks.session, c.locks.lease, c.locks.hold].map(|t| t / c.locks.margin);
    for usual in [Config::local(), Config::lan(), Config::wan()] {
        let mut extended = usual.clone();
        extended.extend_leases();
        assert!(extended.locks.lease > usual.locks.lease);
        assert_eq!(in_margins(&extended), in_margins(&usual));
    }
}
