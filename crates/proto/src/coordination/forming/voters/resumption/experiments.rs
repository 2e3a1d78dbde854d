//! Deliberately unsafe replacements for `L33`. They act only if the simulator or the model checker disables a rule,
//! to show that its checker finds the second lock holder.

use std::net::SocketAddr;

use hearsay_locks::types::LockRule;

use crate::coordination::forming::{Action, Context, Forming};
use crate::shared::output::SeedCheck;

impl Forming {
    /// Lets a majority, addresses or closed ports stand in for directories.
    pub(super) fn try_weak_evidence(&mut self, cx: &mut Context<'_>) {
        let (config, me) = (&cx.view.config.locks, cx.view.member_table.me().address());
        let missing = self.last_voters.missing(cx.view.member_table);
        let are_most_back = missing.len() * 2 < self.last_voters.voters.len();
        for id in missing {
            if are_most_back && config.experiment_disables(LockRule::EveryDirectory) {
                self.give_up_last_voter(cx, id);
            }
            let Some(at) = self.record_of(id).map(|record| record.address) else { continue };
            if config.experiment_disables(LockRule::AddressesProveNothing)
                && (at == me || self.exits.has_live_member_at(at))
            {
                self.give_up_last_voter(cx, id);
            }
            if config.experiment_disables(LockRule::PortsProveNothing) {
                let check = SeedCheck { at, requested_at: cx.at(), is_tcp_enough: false };
                cx.actions.push(Action::CheckPorts(check));
            }
        }
    }

    /// Handles a check of [`Forming::try_weak_evidence`], if the rule `PortsProveNothing` is disabled.
    pub(in crate::coordination::forming) fn trust_closed_ports(&mut self, cx: &Context<'_>, at: SocketAddr) {
        for id in self.missing_directories(&cx.view, cx.locks) {
            if self.record_of(id).is_some_and(|record| record.address == at) {
                self.give_up_last_voter(cx, id);
            }
        }
    }
}
