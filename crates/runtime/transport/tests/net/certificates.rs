//! Tests of joining, renewal, revocation and authority rotation, over real connections.
//!
//! `derive` uses a host's credentials to request a certificate for one of its processes. "nd" and
//! "home" are site names.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use muster_host::clock::wall_ms;
use muster_proto::certificates::life_cycle::Need;
use muster_proto::certificates::{CertificateRefusal, SHARED_WORKER};
use muster_proto::{Peer, Role};
use muster_transport::certificates::{derive, join, renew};
use muster_transport::endpoint::trust_exchange::push_trust_list;
use muster_transport::endpoint::{
    CloseReason, DialError, LinkKind, Listener, PeerRejection, dial, listen,
};
use muster_transport::identity::{
    Authority, Credentials, IdentityError, Invitation, JoinedMember, Token, restore_backup,
};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::LOOPBACK;

const ROLES: [Role; 5] = [Role::Foreman, Role::Worker, Role::User, Role::Submitter, Role::Observer];

fn peer(role: Role, site: &str, name: &str) -> Peer {
    Peer { role, site: site.to_owned(), name: name.to_owned() }
}

/// A federation with one master that can read the authority's key.
struct TestFederation {
    dir: TempDir,
    authority: Authority,
    master: Listener,
}

impl TestFederation {
    fn new() -> TestFederation {
        let dir = TempDir::new().unwrap();
        let authority = open_authority(dir.path());
        let credentials = authority.issue(&peer(Role::Master, "home", "m")).unwrap();
        let master = listen(LOOPBACK, &credentials, &ROLES).unwrap();
        TestFederation { dir, authority, master }
    }

    fn address(&self) -> SocketAddr {
        self.master.local_address()
    }

    fn invite(&self, role: Role, site: &str, valid_ms: u64) -> Token {
        let invitation = Invitation {
            role,
            site: site.to_owned(),
            name: None,
            expires_ms: wall_ms() + valid_ms,
            projects: Vec::new(),
        };
        self.authority.invite(&invitation, 1, &[], &[]).unwrap()
    }

    async fn join(&self, token: &Token, role: Option<Role>) -> Result<Credentials, IdentityError> {
        join(token, &[self.address()], role, "head").await
    }

    async fn foreman(&self) -> Credentials {
        let token = self.invite(Role::Foreman, "nd", 60_000);
        self.join(&token, None).await.unwrap()
    }

    /// Connects to the master with `credentials`. Returns the reason if the connection fails or is
    /// closed promptly, and `None` if it is accepted.
    async fn connect_error(&mut self, credentials: &Credentials) -> Option<String> {
        let dialled = dial(self.address(), credentials, LinkKind::Control, &[Role::Master]).await;
        match dialled {
            Ok(link) => match timeout(Duration::from_millis(300), link.closed()).await {
                Ok(reason) => Some(reason.to_string()),
                Err(_) => None,
            },
            Err(error) => Some(error.to_string()),
        }
    }
}

fn open_authority(dir: &Path) -> Authority {
    Authority::open_or_create(&dir.join("keys")).unwrap()
}

fn expect_refusal(joined: Result<Credentials, IdentityError>) -> CertificateRefusal {
    match joined {
        Err(IdentityError::Refused(refusal)) => refusal,
        joined => panic!("expected a refusal: {joined:?}"),
    }
}

#[tokio::test]
async fn invitation_can_be_used_only_once() {
    let mut federation = TestFederation::new();
    let token = federation.invite(Role::Foreman, "nd", 60_000);
    let joined = federation.join(&token, None).await.unwrap();
    assert_eq!(joined.peer(), &peer(Role::Foreman, "nd", "head"));
    assert_eq!(federation.connect_error(&joined).await, None);
    let again = federation.join(&token, None).await;
    assert_eq!(expect_refusal(again), CertificateRefusal::UnknownInvitation);
    assert_eq!(federation.authority.members().unwrap().len(), 1);
    assert_eq!(federation.authority.invitations().unwrap(), []);
}

#[tokio::test]
async fn invitations_that_are_not_valid_are_refused() {
    let federation = TestFederation::new();
    let expired = federation.invite(Role::Foreman, "nd", 0);
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert_eq!(
        expect_refusal(federation.join(&expired, None).await),
        CertificateRefusal::ExpiredInvitation
    );
    let foreman = federation.invite(Role::Foreman, "nd", 60_000);
    let as_master = expect_refusal(federation.join(&foreman, Some(Role::Master)).await);
    assert!(matches!(as_master, CertificateRefusal::NotAllowed { .. }));
    assert!(
        federation.join(&foreman, Some(Role::Foreman)).await.is_ok(),
        "a refused request does not consume the invitation"
    );
    let other = TestFederation::new();
    let foreign_token = other.invite(Role::Foreman, "nd", 60_000);
    let reason =
        federation.join(&foreign_token, None).await.expect_err("the master refuses the request");
    assert!(reason.to_string().contains("another federation"), "{reason}");
}

#[tokio::test]
async fn foreman_gets_certificates_only_for_its_own_workers() {
    let mut federation = TestFederation::new();
    let foreman = federation.foreman().await;
    let address = [federation.address()];
    let worker = derive(&foreman, &peer(Role::Worker, "nd", "w1"), &address).await.unwrap();
    assert_eq!(federation.connect_error(&worker).await, None);
    // A certificate names its own key first, and then the key of the host that requested it.
    assert_eq!(worker.keys()[1], foreman.keys()[0]);
    for wanted in [
        peer(Role::Worker, "other", "w1"),
        peer(Role::Master, "nd", "m"),
        peer(Role::User, "nd", "u"),
        peer(Role::Submitter, "nd", "u"),
    ] {
        let refusal = expect_refusal(derive(&foreman, &wanted, &address).await);
        assert!(matches!(refusal, CertificateRefusal::NotAllowed { .. }), "{wanted}");
    }
    let other = derive(&worker, &peer(Role::Worker, "nd", "w2"), &address).await;
    assert!(
        matches!(expect_refusal(other), CertificateRefusal::NotAllowed { .. }),
        "a worker process may not request certificates for others"
    );
}

#[tokio::test]
async fn certificate_requests_are_forwarded_to_parents() {
    let federation = TestFederation::new();
    let foreman = federation.foreman().await;
    foreman.add_parent(federation.address());
    let listener = listen(LOOPBACK, &foreman, &ROLES).unwrap();
    let token = federation.invite(Role::Worker, "nd", 60_000);
    let joined = join(&token, &[listener.local_address()], None, "w1").await.unwrap();
    assert_eq!(joined.peer(), &peer(Role::Worker, "nd", "w1"));
    renew(&joined, &[listener.local_address()]).await.unwrap();
    // This foreman has no parent to forward requests to.
    let isolated = federation.foreman().await;
    let isolated = listen(LOOPBACK, &isolated, &ROLES).unwrap();
    let refusal = renew(&joined, &[isolated.local_address()]).await;
    let refusal = refusal.expect_err("the isolated foreman cannot reach the authority");
    assert!(refusal.to_string().contains("authority's key"), "{refusal}");
}

#[tokio::test]
async fn a_revoked_key_is_refused_with_the_reason_and_its_links_end() {
    let mut federation = TestFederation::new();
    let foreman = federation.foreman().await;
    let address = [federation.address()];
    let worker = derive(&foreman, &peer(Role::Worker, "nd", "w1"), &address).await.unwrap();
    let dialled = dial(address[0], &worker, LinkKind::Control, &[Role::Master]);
    let worker_link = dialled.await.unwrap();
    let master_link = federation.master.accept().await.unwrap();
    let members: Vec<JoinedMember> = federation.authority.members().unwrap();
    federation.authority.revoke(&members, "laptop stolen").unwrap();
    // Reload the revocations by hand. A real master does this every few seconds.
    master_link.trusted().reread();
    master_link.close_when_revoked().await;
    assert_eq!(worker_link.closed().await, CloseReason::Revoked("laptop stolen".to_owned()));
    for credentials in [&foreman, &worker] {
        let reason =
            federation.connect_error(credentials).await.expect("the master refuses the request");
        assert!(reason.contains("is revoked: laptop stolen"), "{reason}");
        let renewal =
            renew(credentials, &address).await.expect_err("the master refuses the request");
        assert!(renewal.to_string().contains("laptop stolen"), "{renewal}");
    }
    assert_eq!(
        federation.connect_error(&federation.foreman().await).await,
        None,
        "a revoked host can join with a new invitation"
    );
    // A dialer also refuses a listener whose key is revoked.
    let listener = listen(LOOPBACK, &foreman, &ROLES).unwrap();
    let dialer = federation.authority.issue(&peer(Role::Worker, "nd", "w2")).unwrap();
    let dialled = dial(listener.local_address(), &dialer, LinkKind::Control, &[Role::Foreman]);
    let rejection = match dialled.await {
        Err(DialError::Denied { rejection, .. }) => rejection,
        dialled => panic!("expected a refusal: {dialled:?}"),
    };
    assert!(matches!(rejection, PeerRejection::Revoked { .. }));
}

#[tokio::test]
async fn old_certificates_work_until_the_rotation_finishes() {
    let mut federation = TestFederation::new();
    let foreman = federation.foreman().await;
    let late_foreman = federation.foreman().await;
    federation.authority.rotate().unwrap();
    assert_eq!(federation.connect_error(&foreman).await, None, "the old certificate is still good");
    assert_eq!(foreman.renewal_need(), Need::Nothing);
    renew(&foreman, &[federation.address()]).await.unwrap();
    let authority = open_authority(federation.dir.path());
    let count_old_certificates = |authority: &Authority| {
        let members = authority.members().unwrap();
        members.iter().filter(|member| member.predates_rotation).count()
    };
    assert_eq!(count_old_certificates(&authority), 1);
    authority.finish_rotation().unwrap();
    federation.authority = authority;
    let credentials = federation.authority.issue(&peer(Role::Master, "home", "m")).unwrap();
    federation.master = listen(LOOPBACK, &credentials, &ROLES).unwrap();
    assert_eq!(federation.connect_error(&foreman).await, None);
    assert!(federation.connect_error(&late_foreman).await.is_some());
    // The foreman that missed the rotation can no longer renew its certificate.
    let renewal = renew(&late_foreman, &[federation.address()])
        .await
        .expect_err("the foreman needs a new invitation");
    assert!(renewal.to_string().contains("belongs to another federation"), "{renewal}");
}

#[tokio::test]
async fn member_that_lost_its_renewal_reply_survives_a_rotation() {
    let federation = TestFederation::new();
    let foreman = federation.foreman().await;
    federation.authority.rotate().unwrap();
    // Simulate a lost reply by renewing a copy, so that `foreman` keeps its old certificate.
    let copy = Credentials::from_pem(&foreman.to_pem()).unwrap();
    renew(&copy, &[federation.address()]).await.unwrap();
    let authority = open_authority(federation.dir.path());
    assert!(!authority.members().unwrap()[0].predates_rotation);
    authority.finish_rotation().unwrap();

    // The authority still accepts requests with the outdated certificate, because it has issued a
    // newer certificate for the same key.
    let worker = derive(&foreman, &peer(Role::Worker, "nd", "w"), &[federation.address()]).await;
    assert_eq!(worker.unwrap().renewal_need(), Need::Nothing);
    assert_eq!(foreman.renewal_need(), Need::Replacement);
    renew(&foreman, &[federation.address()]).await.unwrap();
    assert_eq!(foreman.renewal_need(), Need::Nothing);
}

#[tokio::test]
async fn isolated_foreman_gives_workers_shared_credentials() {
    let mut federation = TestFederation::new();
    let foreman = federation.foreman().await;
    let shared = peer(Role::Worker, "nd", SHARED_WORKER);
    foreman.set_shared(Some(derive(&foreman, &shared, &[federation.address()]).await.unwrap()));
    let listener = listen(LOOPBACK, &foreman, &ROLES).unwrap();
    let address = [listener.local_address()];

    // The foreman has no parent, so it can only hand out the shared credentials. They are only for
    // workers at its own site.
    for wanted in [peer(Role::Observer, "nd", "o"), peer(Role::Worker, "other", "w")] {
        let refusal = expect_refusal(derive(&foreman, &wanted, &address).await);
        assert_eq!(refusal, CertificateRefusal::NoAuthority, "{wanted}");
    }
    let mut workers = Vec::new();
    for number in 0..20 {
        let wanted = peer(Role::Worker, "nd", &format!("w{number}"));
        let worker = derive(&foreman, &wanted, &address).await.unwrap();
        let _link =
            dial(federation.address(), &worker, LinkKind::Control, &[Role::Master]).await.unwrap();
        assert_eq!(federation.master.accept().await.unwrap().peer(), &wanted);
        workers.push(worker);
    }

    federation.authority.revoke(&federation.authority.members().unwrap(), "campus left").unwrap();
    let reason = federation
        .connect_error(&workers[0])
        .await
        .expect("revoking the foreman also revokes its workers");
    assert!(reason.contains("campus left"), "{reason}");
}

#[tokio::test]
async fn taken_name_is_refused_without_consuming_the_invitation() {
    let federation = TestFederation::new();
    let address = [federation.address()];
    let token = federation.invite(Role::Submitter, "people", 60_000);
    join(&token, &address, None, "alex").await.unwrap();

    let token = federation.invite(Role::Submitter, "people", 60_000);
    // Names are compared ignoring case, and "owner" is reserved.
    for name in ["alex", "ALEX", "owner"] {
        assert_eq!(
            expect_refusal(join(&token, &address, None, name).await),
            CertificateRefusal::NameTaken(name.to_owned())
        );
    }
    let joined = join(&token, &address, None, "alex-2").await.unwrap();
    assert_eq!(joined.peer().name, "alex-2");

    // An invitation that specifies the name may reuse a taken name.
    let named = Invitation {
        role: Role::Submitter,
        site: "people".to_owned(),
        name: Some("alex".to_owned()),
        expires_ms: wall_ms() + 60_000,
        projects: Vec::new(),
    };
    let token = federation.authority.invite(&named, 1, &[], &[]).unwrap();
    assert_eq!(join(&token, &address, None, "any").await.unwrap().peer().name, "alex");
}

#[tokio::test]
async fn rotation_notice_is_accepted_only_from_the_same_federation() {
    let federation = TestFederation::new();
    let foreman = federation.foreman().await;
    let listener = listen(LOOPBACK, &foreman, &ROLES).unwrap();
    let user = peer(Role::User, "home", "u");
    let other = TestFederation::new();
    other.authority.rotate().unwrap();

    push_trust_list(
        &open_authority(other.dir.path()).issue(&user).unwrap(),
        listener.local_address(),
    )
    .await;
    assert_eq!(foreman.renewal_need(), Need::Nothing);

    federation.authority.rotate().unwrap();
    let recipient = push_trust_list(
        &open_authority(federation.dir.path()).issue(&user).unwrap(),
        listener.local_address(),
    )
    .await;
    assert_eq!(recipient.map(|(peer, _)| peer).as_ref(), Some(foreman.peer()));
    assert_eq!(foreman.renewal_need(), Need::UrgentRenewal);
}

#[tokio::test]
async fn a_copy_of_the_old_key_cannot_undo_a_rotation() {
    let federation = TestFederation::new();
    let foreman = federation.foreman().await;
    let listener = listen(LOOPBACK, &foreman, &ROLES).unwrap();
    let laptop = TempDir::new().unwrap();
    let mut copy = std::process::Command::new("cp");
    assert!(
        copy.arg("-a")
            .arg(federation.dir.path().join("keys"))
            .arg(laptop.path())
            .status()
            .unwrap()
            .success()
    );
    let user = peer(Role::User, "home", "u");
    let push_from = async |dir: &Path| {
        push_trust_list(&open_authority(dir).issue(&user).unwrap(), listener.local_address()).await
    };
    federation.authority.rotate().unwrap();
    push_from(federation.dir.path()).await;

    // Each revocation raises the list's number, so the laptop's list is the newer one.
    let old = open_authority(laptop.path());
    for _ in 0..2 {
        old.revoke(&old.members().unwrap(), "undo").unwrap();
    }
    let stale = old.issue(&user).unwrap().trusted().signed().unwrap();

    assert!(!foreman.trusted().learn(&stale));
    assert_eq!(foreman.trusted().list().authorities.len(), 2);
}

#[tokio::test]
async fn an_expired_invitation_frees_its_name() {
    let federation = TestFederation::new();
    for (name, expires_ms) in [("alex", wall_ms() - 1), ("kim", wall_ms() + 60_000)] {
        let role = Role::Submitter;
        let site = "people".to_owned();
        let name = Some(name.to_owned());
        federation
            .authority
            .invite(&Invitation { role, site, name, expires_ms, projects: Vec::new() }, 1, &[], &[])
            .unwrap();
    }
    let token = federation.invite(Role::Submitter, "people", 60_000);
    let address = [federation.address()];

    assert_eq!(
        expect_refusal(join(&token, &address, None, "kim").await),
        CertificateRefusal::NameTaken("kim".to_owned())
    );
    join(&token, &address, None, "alex").await.unwrap();
}

#[tokio::test]
async fn a_backup_has_the_key_the_members_and_the_revocations() {
    let federation = TestFederation::new();
    let revoked = federation.foreman().await;
    federation.authority.revoke(&federation.authority.members().unwrap(), "lost").unwrap();
    let member = federation.foreman().await;
    let file = federation.dir.path().join("backup");
    federation.authority.write_backup(&file, "sites").unwrap();
    let text = std::fs::read_to_string(&file).unwrap();
    let restore = |text: &str, dir: &Path| {
        restore_backup::<IdentityError>(text, &dir.join("keys"), || {
            panic!("there are no other keys to move away")
        })
    };

    let dir = TempDir::new().unwrap();
    // A truncated backup is refused, and so is a backup with one changed base64 character.
    assert!(restore(&text[..text.len() / 2], dir.path()).is_err());
    assert!(restore(&text.replacen("MI", "MJ", 1), dir.path()).is_err());
    let summary = restore(&text, dir.path()).unwrap();

    assert_eq!((summary.members, summary.revocations), (2, 1));
    let credentials = open_authority(dir.path()).issue(&peer(Role::Master, "home", "m")).unwrap();
    let master = listen(LOOPBACK, &credentials, &ROLES).unwrap();
    renew(&member, &[master.local_address()]).await.unwrap();
    assert!(renew(&revoked, &[master.local_address()]).await.is_err());
    // The backup must not overwrite the key of a later rotation.
    federation.authority.rotate().unwrap();
    assert!(matches!(restore(&text, federation.dir.path()), Err(IdentityError::Outdated)));
}
