//! The chapters on owners, their keys, and accounts from a directory.

use std::fs;

use lucia_qualification::quickstart::{Lab, PASSPHRASE, Quickstart, URL};
use lucia_qualification::terminal::Terminal;

use super::reader::{
    Block, CODE, Shell, block, finish, last_code, lend_program, owner, read_code_and_fingerprint, root,
};
use crate::fleet::{eventually, make_owner_keys_cheap_to_unlock, ok, sh};

pub(crate) const FINGERPRINT_PROMPT: &str = "own screen (Enter to skip): ";

/// Starts a `login` that creates a key. Returns it, with the key's code and fingerprint.
pub(crate) fn start_login(fleet: &Quickstart, login: Block, shell: Shell<'_>) -> (Terminal, String, String) {
    let mut terminal = login.with("HEX", &fleet.root_sha256).start_next(shell);
    ok(terminal.read_until("Repeat it: "));
    ok(terminal.answer(PASSPHRASE));
    let (code, fingerprint) = read_code_and_fingerprint(&mut terminal);
    (terminal, code, fingerprint)
}

pub(crate) fn add_owners(_: &Lab, fleet: &mut Quickstart) {
    let mut approve = block("owners.md#add-an-owner-or-a-viewer/2");
    for name in ["bob", "carol"] {
        sh(&fleet.laptop, &format!("useradd -m {name}"));
        let login = block("owners.md#add-an-owner-or-a-viewer").with("bob", name);
        let (login, _, fingerprint) = start_login(fleet, login, Shell(&fleet.laptop, name));
        finish(approve.start_next(root(&fleet.site)), &[(FINGERPRINT_PROMPT, &fingerprint)]);
        finish(login, &[]);
    }
    make_owner_keys_cheap_to_unlock(fleet);
    sh(&fleet.site, "lucia-enrollment-worker owner list | grep 'carol *viewer'");
}

pub(crate) fn require_two_owners(_: &Lab, fleet: &mut Quickstart) {
    let (site, server) = (root(&fleet.site), &fleet.servers["web-1"]);
    block("orders.md#require-two-owners").run(site);
    eventually(server, "lucia-node-agent status | grep 'exec two-owners'");
    let [first, _] = ["first", "second"]
        .map(|file| owner(fleet).run(&format!("luciactl exec web-1 --yes --no-wait -c 'touch /run/{file}'")));
    assert!(first.contains(&format!("luciactl sign {}", last_code(&first))), "{first}");
    block("orders.md#sign-an-order").with(CODE, &last_code(&first)).run(Shell(&fleet.laptop, "bob"));
    eventually(server, "test -e /run/first && test -e /run/second");
    site.run("lucia-enrollment-worker roster policy set exec=allow stack=allow ssh-key=allow");
    eventually(server, "lucia-node-agent status | grep 'ssh-key allow'");
}

pub(crate) fn use_sessions(_: &Lab, fleet: &mut Quickstart) {
    block("luciactl.md#read-without-typing-your-passphrase").run(owner(fleet));
    assert!(block("luciactl.md#see-what-you-can-do-now").run(owner(fleet)).contains("alice can"));
    block("luciactl.md#type-your-passphrase-less-often").run(owner(fleet));
    assert!(!owner(fleet).run("luciactl logs web-1 nginx").contains("assphrase"));
    block("luciactl.md#read-without-typing-your-passphrase/2").run(owner(fleet));
}

/// Writes what the page makes of a new passkey to a file.
fn create_passkey(shell: Shell<'_>, file: &str) {
    let key = "openssl ecparam -name prime256v1 -genkey | openssl pkey -pubout -outform DER | base64 -w0";
    let form = r#"{"label":"phone","credentialId":"%s","publicKey":"%s"}"#;
    shell.run(&format!("printf '{form}' $(openssl rand -hex 16) $({key}) >{file}"));
}

pub(crate) fn use_tokens_and_passkeys(_: &Lab, fleet: &mut Quickstart) {
    let (alice, site) = (owner(fleet), root(&fleet.site));
    lend_program(&fleet.laptop, "curl");
    lend_program(&fleet.laptop, "openssl");
    fs::copy(fleet.site.root().join("etc/lucia/root.pem"), fleet.laptop.root().join("home/alice/root.pem")).unwrap();

    let mut tokens = block("integrations.md#give-a-program-read-access");
    let shown = tokens.run_next(alice);
    let token = shown.split_whitespace().find(|word| word.starts_with("t1.")).unwrap();
    alice.run(&format!("echo 'Authorization: Bearer {token}' >header"));
    assert!(block("integrations.md#give-a-program-read-access/2").run(alice).contains("web-1"));
    tokens.run(alice);

    assert!(block("page.md#open-the-page").run(alice).contains("/sign-in#link="));
    create_passkey(alice, "sign-in.json");
    let as_page = format!("curl --fail-with-body --cacert root.pem -H 'Origin: {URL}' --json");
    let code = last_code(&alice.run(&format!("{as_page} @sign-in.json {URL}/api/host/passkeys")));
    block("page.md#sign-in-to-the-web-page").with(CODE, &code).run(alice);
    block("page.md#sign-in-to-the-web-page/2").with(CODE, &code).run(alice);

    create_passkey(alice, "orders.json");
    let mut signing = block("page.md#sign-orders-on-the-page").with("orders -", "orders - <orders.json");
    signing.run_next(site);
    let shown = signing.run_next(alice);
    let fingerprint = shown.split_whitespace().next_back().unwrap();
    signing.with(CODE, &last_code(&shown)).with("HEX", fingerprint).run(site);
}

fn approve_further_key(fleet: &Quickstart, code: &str, fingerprint: &str) {
    block("owners.md#use-a-second-computer").with(CODE, code).with("HEX", fingerprint).run(root(&fleet.site));
}

pub(crate) fn use_an_ssh_agent(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    // In place of a desktop's dialog: no passphrase, and yes to each signature.
    alice.run("echo 'export SSH_ASKPASS=/bin/true SSH_ASKPASS_REQUIRE=force' >>.profile");
    let mut login =
        block("luciactl.md#keep-your-key-in-an-ssh-agent").with("HEX", &fleet.root_sha256).start_next(alice);
    ok(login.read_until("Now using context"));
    let (code, fingerprint) = read_code_and_fingerprint(&mut login);
    finish(login, &[]);
    approve_further_key(fleet, &code, &fingerprint);
    eventually(&fleet.laptop, "runuser -l alice -c 'LUCIACTL_AUTH_SOCK=~/run/lucia-agent luciactl nodes'");
    alice.run("luciactl account context use controller.example.org");
}

pub(crate) fn replace_and_remove_keys(_: &Lab, fleet: &mut Quickstart) {
    let (alice, site) = (owner(fleet), root(&fleet.site));
    let (_, old_key) = read_code_and_fingerprint(&mut alice.start("luciactl account whoami"));
    let grant = "luciactl keys add admin id.pub web-1 --name bobs";
    Shell(&fleet.laptop, "bob").run(&format!("ssh-keygen -q -t ed25519 -N '' -f id; {grant}"));

    // The old key now has a passphrase that the reader does not know.
    alice.run(&format!(
        "luciactl account logout; cd .config/lucia/controller.example.org; umask 077
        openssl pkcs8 -topk8 -scrypt -in owner.key -out other -passin 'pass:{PASSPHRASE}' -passout pass:forgotten
        mv other owner.key"
    ));
    let (login, code, fingerprint) = start_login(fleet, block("loss.md#replace-an-owners-key/2"), alice);
    approve_further_key(fleet, &code, &fingerprint);
    finish(login, &[]);

    let mut remove = block("owners.md#remove-an-owner-or-revoke-one-key").with("HEX", &old_key);
    finish(remove.start_next(site), &[("to remove bob: ", "bob")]);
    finish(remove.start_next(site), &[("to revoke the key: ", "alice")]);
    eventually(&fleet.site, "luciactl keys list | grep 'signer removed'");
    block("owners.md#remove-an-owner-or-revoke-one-key/2").run(alice);
    eventually(&fleet.servers["web-1"], "! grep -r . /etc/ssh/lucia-authorized-keys");
}

/// A slapd as Debian sets it up, with the group and the settings that the guide asks for.
const START_SLAPD: &str = r#"set -e
mkdir -p /var/lib/ldap /run/slapd /etc/ldap/slapd.d && cd /root
cat >slapd.conf <<END
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile /root/directory.pem
TLSCertificateKeyFile /root/directory.key
database config
access to * by dn.exact=gidNumber=0+uidNumber=0,cn=peercred,cn=external,cn=auth manage
database mdb
suffix dc=lucia,dc=home,dc=arpa
rootdn cn=admin,dc=lucia,dc=home,dc=arpa
rootpw the-password
directory /var/lib/ldap
access to attrs=userPassword by anonymous auth by * none
access to * by * read
END
slapd -T add -f slapd.conf -n 1 <<END
dn: dc=lucia,dc=home,dc=arpa
objectClass: domain

dn: ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: organizationalUnit

dn: cn=lucia-owners,ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: posixGroup
gidNumber: 20000
END
systemd-run --wait -p KillMode=none slapd -f /root/slapd.conf -F /etc/ldap/slapd.d -h 'ldaps:/// ldapi:///'

printf 'kind = "ldap"\nuri = "ldaps://10.73.0.11"\n' >>/etc/lucia/worker.toml
echo the-password | install -m 600 -o lucia-worker /dev/stdin /var/lib/lucia/worker/directory.password
mkdir /etc/systemd/system/lucia-enrollment-worker.service.d && cd /etc/systemd/system/lucia-enrollment-worker.service.d
printf '[Service]\nPrivateNetwork=no\nRestrictAddressFamilies=AF_INET AF_INET6\nIPAddressAllow=10.73.0.11\n' >network.conf
systemctl daemon-reload"#;

pub(crate) fn use_a_directory(_: &Lab, fleet: &mut Quickstart) {
    let site = &fleet.site;
    lend_program(site, "openssl");
    lend_program(site, "slapd");
    for dir in ["etc/ldap/schema", "usr/lib/ldap"] {
        fs::create_dir_all(site.root().join(dir)).unwrap();
        for file in fs::read_dir(format!("/{dir}")).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), site.root().join(dir).join(file.file_name())).unwrap();
        }
    }
    root(site).run(
        r#"printf '[directory]\nnames = ["10.73.0.11"]\n' >>/etc/lucia/worker.toml
        openssl req -config /dev/null -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout directory.key \
          -subj /CN=10.73.0.11 -addext subjectAltName=IP:10.73.0.11 -out directory.csr"#,
    );
    block("accounts.md#use-a-directory").run(root(site));
    sh(site, START_SLAPD);
    block("accounts.md#use-a-directory/2").run(root(site));
    block("accounts.md#use-a-directory/3").run(root(&fleet.servers["web-2"]));
}
