//! A seeded simulation of the exchange: interleaved rounds, lost responses, crashes between steps, rolling
//! updates and replaced disks. Encryption is modelled: a grant can be read by its recipient only.

use loggos_seeds::Seeds;
use loggos_trust::{PeerTls, SecretOrigin};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::rules::{ExchangeAction, SecretGrant, SecurityAnnouncement, decide};

const STEPS: usize = 600;

fn seeds() -> Seeds {
    Seeds::first(200)
}

#[derive(Default)]
struct Server {
    own: SecurityAnnouncement,
    origin: SecretOrigin,
    is_old_version: bool,
    /// The responses that the server has received in its current round.
    responses: Vec<Option<SecurityAnnouncement>>,
}

struct Ensemble {
    seed: u64,
    rng: StdRng,
    servers: Vec<Server>,
    generated: usize,
}

impl Ensemble {
    fn new(seed: u64, is_required: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let count = 3 + 2 * rng.random_range(0..2);
        let witness = rng.random_range(0..6);
        let mut ensemble = Self { seed, rng, servers: Vec::new(), generated: 0 };
        for at in 0..count {
            let own = SecurityAnnouncement {
                is_required,
                is_member: !is_required,
                is_witness: at == witness,
                ..SecurityAnnouncement::default()
            };
            ensemble.servers.push(Server { own, is_old_version: !is_required, ..Server::default() });
            ensemble.replace_disk(at);
        }
        ensemble
    }

    fn restart(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.own.key = self.rng.random::<[u8; 8]>().to_vec();
        server.own.grants.clear();
        server.responses.clear();
    }

    fn replace_disk(&mut self, at: usize) {
        let own = &mut self.servers[at].own;
        own.secret_ids.clear();
        own.peer_tls = if own.is_required { PeerTls::Required } else { PeerTls::Off };
        own.is_member = !own.is_required;
        self.restart(at);
    }

    /// Advances one random server: it polls the next peer, or acts on the responses once it has polled all.
    /// `faults` sets the probability of lost responses and restarts.
    fn step(&mut self, faults: f64) {
        let at = self.rng.random_range(0..self.servers.len());
        if self.servers[at].is_old_version {
            self.servers[at].is_old_version = self.rng.random_bool(faults * 9.0);
        } else if self.rng.random_bool(faults / 4.0) {
            self.restart(at);
        } else if let Some(polled) = self.servers.get(self.servers[at].responses.len()) {
            let response =
                (!polled.is_old_version && !self.rng.random_bool(faults)).then(|| polled.own.clone());
            self.servers[at].responses.push(response);
        } else {
            self.end_round(at, faults);
        }
        assert!(self.generated <= 1, "seed {}: two secrets", self.seed);
    }

    fn end_round(&mut self, at: usize, faults: f64) {
        let can_form = self.servers.iter().all(|server| server.own.has_secret());
        let Server { own, origin, responses, .. } = &mut self.servers[at];
        let responses = std::mem::take(responses);
        own.grants.clear();
        for action in decide(own, *origin, &responses) {
            match action {
                _ if self.rng.random_bool(faults) => return self.restart(at),
                ExchangeAction::Generate => {
                    assert!(!own.is_witness, "seed {}: a witness has the whole secret", self.seed);
                    self.generated += 1;
                    own.secret_ids = vec![self.generated.to_string()];
                    *origin = SecretOrigin::Generated;
                }
                ExchangeAction::Accept { from, grant } => {
                    assert!(grant.recipient == own.key && !from.is_witness, "seed {}", self.seed);
                    own.secret_ids = from.secret_ids.clone();
                    *origin = SecretOrigin::Received;
                }
                ExchangeAction::Grant { to } => own.grants.push(SecretGrant {
                    recipient: to.key.clone(),
                    sealed: Vec::new(),
                    is_hpke: true,
                }),
                ExchangeAction::Raise(peer_tls) => own.peer_tls = peer_tls,
                ExchangeAction::FetchPolicy(_) => panic!("seed {}: the policy hasn't changed", self.seed),
            }
        }
        own.is_member |= can_form;
    }

    fn run(&mut self, invariant: fn(&Self) -> bool) {
        for faults in [0.1, 0.0] {
            for _ in 0..STEPS {
                self.step(faults);
                assert!(invariant(self), "seed {}", self.seed);
            }
        }
    }

    fn is_connected(&self) -> bool {
        let reaches = |from: &Server, to: &Server| match from.own.peer_tls {
            PeerTls::Off => to.own.peer_tls < PeerTls::Required,
            _ => to.own.shares_secret(&from.own),
        };
        self.servers.iter().all(|from| self.servers.iter().all(|to| reaches(from, to)))
    }

    fn has_converged(&self) -> bool {
        self.is_connected() && self.servers.iter().all(|server| server.own.peer_tls == PeerTls::Required)
    }
}

#[test]
fn an_updated_ensemble_changes_to_tls_without_disconnecting_a_server_and_takes_back_an_empty_one() {
    seeds().run(seeds().all(), |seed| {
        let mut ensemble = Ensemble::new(seed, false);
        ensemble.run(Ensemble::is_connected);
        assert!(ensemble.has_converged(), "seed {seed}");
        ensemble.replace_disk(seed as usize % 3);
        ensemble.run(|_| true);
        assert!(ensemble.has_converged(), "seed {seed}");
    });
}

#[test]
fn a_secured_ensemble_forms_with_one_secret_and_never_shares_it_afterwards() {
    seeds().run(seeds().all(), |seed| {
        let mut ensemble = Ensemble::new(seed, true);
        ensemble.run(|_| true);
        assert!(ensemble.has_converged(), "seed {seed}");
        ensemble.replace_disk(seed as usize % 3);
        ensemble.run(|ensemble| !ensemble.servers[ensemble.seed as usize % 3].own.has_secret());
    });
}
