//! Rules that a trial can break, to show that its checks notice it.

/// A rule that is broken on purpose: the checks must notice it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Broken {
    /// Members keep broadcasts for a second instead of a minute.
    Retention,
    /// Members forget which requests they have answered, and run them again.
    Numbers,
    /// Members believe the sender that what it has skipped is not for them.
    Judging,
    /// Nobody hears which messages others lack.
    Repair,
    /// Members forget which mail they have taken, without a bound for older numbers.
    Mail,
    /// Members leave before the others have their broadcasts, and nobody hears how far their logs went.
    Farewell,
    /// Members that have told of their leave write to no stream any more, so they do not refuse the requests that come meanwhile.
    Refusals,
}

impl Broken {
    /// All of them, by the names that the command line has for them.
    pub const ALL: [(&str, Broken); 7] = [
        ("retention", Broken::Retention),
        ("numbers", Broken::Numbers),
        ("judging", Broken::Judging),
        ("repair", Broken::Repair),
        ("bound", Broken::Mail),
        ("farewell", Broken::Farewell),
        ("refusals", Broken::Refusals),
    ];
}
