//go:build long && linux

package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestOwnCodeReleases follows the guide Your own code to a release and its backups.
func TestOwnCodeReleases(t *testing.T) {
	l := deployOwnCode(t)

	runInOrder(t, []subtest{
		{"release", l.testRelease},
		{"backups", l.testBackups},
		{"new laptop", l.testNewLaptop},
	})
}

// TestOwnCodeAtNight checks what the guide Your own code promises for the time in which nobody watches.
func TestOwnCodeAtNight(t *testing.T) {
	l := deployOwnCode(t)

	runInOrder(t, []subtest{
		{"unattended upgrade", l.testUnattendedUpgrade},
		{"alert", l.testAlert},
		{"reboot", l.testReboot},
	})
}

// deployOwnCode follows the guide on a small rented machine, until the app has a user and a file.
func deployOwnCode(t *testing.T) ownCodeLab {
	testkit.Require(t, testkit.Root,
		testkit.Program("ssh", "terraform", "curl", "script", "chromium"))

	l := ownCodeLab{newLab(t, "own-code", &machine{arch: runtime.GOARCH, system: "rented"})}
	l.startInternet(t)
	l.loadBaseImage(t, "django:3", testkit.ImagePath("django-3"))

	runInOrder(t, []subtest{
		{"install", l.testInstall},
		{"deploy", l.testDeploy},
		{"command", l.testCommand},
		{"upload", l.testUpload},
	})

	return l
}

type ownCodeLab struct{ *lab }

// startInternet serves DNS, S3 and a chat at the address of the user's computer. Messages go to the file chat.log.
func (l ownCodeLab) startInternet(t *testing.T) {
	const address = "10.0.1.254"

	queries, dnsErr := net.ListenPacket("udp", address+":53")
	store, storeErr := net.Listen("tcp", address+":9000")
	chat, chatErr := net.Listen("tcp", address+":8065")
	messages, fileErr := os.OpenFile(l.path("home/chat.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)

	if err := cmp.Or(dnsErr, storeErr, chatErr, fileErr); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		queries.Close()
		chat.Close()
		messages.Close()
	})

	resolve := func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.RecursionAvailable = true

		if question := query.Question[0]; !strings.HasSuffix(question.Name, ".example.com.") {
			reply.Rcode = dns.RcodeNameError
		} else if question.Qtype == dns.TypeA {
			record, _ := dns.NewRR(question.Name + " A " + address)
			reply.Answer = []dns.RR{record}
		}

		_ = w.WriteMsg(reply)
	}
	record := func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(messages, r.Body) }

	go func() { _ = dns.ActivateAndServe(nil, queries, dns.HandlerFunc(resolve)) }()
	go func() { _ = http.Serve(chat, http.HandlerFunc(record)) }()

	s3test.Serve(t, store)
}

// read returns the block of a language in a section of the guide, with the addresses of the lab.
func (ownCodeLab) read(t *testing.T, section, language string) string {
	t.Helper()

	for _, block := range guidetest.Blocks(t, testkit.Path("docs/guides/own-code.md")) {
		if block.Section == section && block.Language == language {
			return strings.NewReplacer(
				"203.0.113.1", "10.0.1.1",
				" --acme-email ops@example.com", "", // Let's Encrypt is out of reach
				"https://chat.example.com/hooks/…", "http://chat.example.com:8065/",
				"https://s3.example.com", "http://s3.example.com:9000",
				"your key ID", s3test.AccessKeyID,
				"your key", s3test.SecretAccessKey,
			).Replace(block.Text)
		}
	}

	t.Fatalf("the guide has no %s in a section %q", language, section)

	return ""
}

// follow runs the commands of a section in the example. They must print the texts, and no warning.
func (l ownCodeLab) follow(t *testing.T, section string, texts ...string) {
	t.Helper()

	out := l.must(t, "cd django\n"+l.read(t, section, "sh"), texts...)
	if warnings := guidetest.ListWarnings(out); len(warnings) > 0 {
		t.Errorf("got the warnings %q, want none", warnings)
	}
}

func (l ownCodeLab) testInstall(t *testing.T) {
	runOn(t, l.m1, `sudo --version 2>&1 | grep sudo-rs
ls --version | grep -v GNU | grep ^ls
grep -x 'nameserver 127.0.0.53' /etc/resolv.conf
systemctl is-active apparmor
ufw limit 22/tcp; ufw allow 80,443/tcp; ufw --force enable`)

	install := l.read(t, "Install", "sh")
	out := l.must(t, "! "+install, "ufw blocks the cluster", "Nothing has changed")

	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "    ufw ") {
			runOn(t, l.m1, line)
		}
	}

	l.must(t, install, "ssh://admin@10.0.1.1", "is ready")
	l.must(t, "! curl -ksS -m 10 https://10.0.1.1:7443/", "(28)")
}

// slowMachine overrides timeouts of the example, because the emulated CPU is up to 100 times slower.
const slowMachine = `
module "db" {
  health = { interval = "30s", timeout = "30s", grace_period = "20m" }
  update = { deadline = "20m" }
}

resource "clusterd_app" "web" {
  env    = merge(local.env, { GUNICORN_CMD_ARGS = "--timeout 600" })
  health = { http = "/up", headers = { Host = var.host }, interval = "30s", timeout = "30s" }
  update = { surge = 1, deadline = "20m" }
}

locals {
  backup = { to = var.backup_to, secret = { name = clusterd_secret.backup.name }, max_freeze = "30s" }
}
`

func (l ownCodeLab) testDeploy(t *testing.T) {
	// Neither a registry nor a mirror is in reach. django:3 has the same Debian packages.
	l.must(t, fmt.Sprintf(`cp -r %s %s .
sed -i '/^RUN apt-get/d; s/^FROM .*/FROM django:3/' django/app/Dockerfile
clusterd image load %s`,
		testkit.Path("examples/django"), testkit.Path("examples/modules"), testkit.ImagePath("postgres-15")))

	l.write(t, "home/django/terraform.tfvars", l.read(t, "Deploy", "hcl"))
	l.write(t, "home/django/override.tf", slowMachine)
	l.follow(t, "Deploy", "Apply complete")

	l.must(t, "clusterd route ca >ca.crt; "+visit+"/login", "<h1>Files</h1>")
	l.await(t, "test -s chat.log")
	l.must(t, "clusterd exec app/web -- cat /proc/self/attr/current", "clusterd-default (enforce)")
}

// visit is the start of a command that requests a page like a browser. The path follows.
const visit = "curl -fsS -m 120 --cacert ca.crt --resolve files.example.com:443:10.0.1.1 -b cookies -c cookies " +
	"-e https://files.example.com/ https://files.example.com"

const password = "correct-horse"

func (l ownCodeLab) testCommand(t *testing.T) {
	cmd := l.command(t, "timeout 300 script -qec '"+l.read(t, "Run a command", "sh")+"' /dev/null")

	keyboard, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()

	if err := cmp.Or(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}

	for screen := bufio.NewReader(io.TeeReader(out, t.Output())); ; {
		prompt, err := screen.ReadString(':')
		if err != nil {
			break
		}

		if strings.Contains(prompt, "Password") {
			fmt.Fprintln(keyboard, password)
		}
	}

	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}

	// The pod's resolver asks systemd-resolved.
	l.must(t, `clusterd job run app/web -- python3 -c 'import socket; print(socket.gethostbyname("a.example.com"))'`,
		"10.0.1.254")
	l.must(t, "cd django; terraform plan -no-color", "No changes")
}

func (l ownCodeLab) testUpload(t *testing.T) {
	const token = ` -F csrfmiddlewaretoken=$(awk '$6 == "csrftoken" { print $7 }' cookies)`

	l.must(t, visit+"/login -F username=ada -F password="+password+token)
	l.must(t, visit+"/ -F file=@index.html"+token)
	l.awaitUpload(t)
}

// awaitUpload waits until the app has the uploaded file, and the worker's checksum of it.
func (l ownCodeLab) awaitUpload(t *testing.T) {
	t.Helper()

	l.await(t, fmt.Sprintf("%s/ | grep %x", visit, sha256.Sum256([]byte(page))))
	l.must(t, visit+"/documents/1", page)
}

// testRelease adds a column, without which the new code fails.
func (l ownCodeLab) testRelease(t *testing.T) {
	l.must(t, `cd django/app/files
echo '    note = models.TextField(null=True)' >>models.py
echo 'second release' >>templates/page.html`)
	l.write(t, "home/django/app/files/migrations/0002_note.py", `from django.db import migrations, models
class Migration(migrations.Migration):
    dependencies = [("files", "0001_initial")]
    operations = [migrations.AddField("document", "note", models.TextField(null=True))]
`)

	l.checkNoRequestFails(t, visit+"/", func() { l.follow(t, "Release a change", "4 changed") })
	l.must(t, visit+"/", "second release")
}

func (l ownCodeLab) testBackups(t *testing.T) {
	runOn(t, l.m1, `systemd-run --unit df busybox sh -c 'while busybox df / && busybox sleep 1; do :; done >/run/df'`)
	l.follow(t, "Test the backups and the cron job")

	out := runOn(t, l.m1, `systemctl stop df; awk '$5 + 0 > most { most = $5 + 0 } END { print most }' /run/df`)

	percent, err := strconv.Atoi(strings.TrimSpace(out))
	if err != nil || percent > 60 {
		t.Errorf("got a disk that was %d %% full (%v), want at most 60", percent, err)
	}

	t.Logf("the disk was at most %d %% full", percent)
}

// testUnattendedUpgrade replaces the C library, after which needrestart restarts the services that use it.
func (l ownCodeLab) testUnattendedUpgrade(t *testing.T) {
	const listServices = "systemctl show --property InvocationID systemd-resolved"

	before := runOn(t, l.m1, listServices)

	checkUnchanged(t, l.m1, "pgrep clusterd-shim; pgrep gunicorn; pgrep -o postgres; "+listProcesses, func() {
		l.checkNoRequestFails(t, visit+"/", func() {
			runOn(t, l.m1, "apt-get update")
			runOn(t, l.m1, "unattended-upgrade; dpkg-query --show libc6 | grep update1")
			runOn(t, l.m1, "systemctl reload apparmor")
		})

		// ufw empties its chains some 60 commands before it lifts its policy. Meanwhile it drops all packets.
		runOn(t, l.m1, "ufw reload")
		l.must(t, visit+"/")
	})

	if runOn(t, l.m1, listServices) == before {
		t.Error("needrestart has not restarted systemd-resolved")
	}

	l.await(t, "clusterd status")
}

func (l ownCodeLab) testAlert(t *testing.T) {
	l.must(t, "! clusterd run files --name broken -- false")
	l.await(t, "grep app/default/broken chat.log")
	l.must(t, "clusterd delete app broken")
}

func (l ownCodeLab) testReboot(t *testing.T) {
	before := time.Now()

	if err := l.m1.reboot(t.Context()); err != nil {
		t.Fatal(err)
	}

	l.awaitUpload(t)
	l.await(t, "clusterd status")
	l.follow(t, "What happened last night?", "checked index.html", "shut down or rebooted", "app/default/broken")

	until := "?until=" + before.UTC().Format(time.RFC3339)
	browser, console := l.openConsole(t)

	for page, count := range map[string]int{"/nodes/m1": 3, "/apps/default/web": 5} {
		if err := chromedp.Do(browser, chromedp.Navigate(console+page+until)); err != nil {
			t.Fatal(err)
		}

		testkit.EventuallyNoError(t, page+" shows the hour before the reboot", func() error {
			const script = `document.querySelectorAll('.plot:has(.line[d*="L"])').length`

			if got, err := chromedp.Run(browser, chromedp.Evaluate[int](script)); got != count {
				return errors.Join(err, fmt.Errorf("got %d plots with a line, want %d", got, count))
			}

			return nil
		})
	}
}

// openConsole returns a browser that is logged in to clusterd ui, and the console's URL.
func (l ownCodeLab) openConsole(t *testing.T) (browser context.Context, url string) {
	ui := l.command(t, "exec clusterd ui --no-browser --port 7440 >ui.log 2>&1")
	if err := ui.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = ui.Wait() }) // the end of the test kills it

	const findLink = "grep -m 1 -o 'http://[^ ]*' ui.log"

	l.await(t, findLink)

	browser = browsertest.New(t)
	link := strings.TrimSpace(l.must(t, findLink+"; rm ui.log"))

	if err := chromedp.Do(browser, chromedp.Navigate(link)); err != nil {
		t.Fatal(err)
	}

	testkit.EventuallyNoError(t, "the console shows the reboot", func() error {
		text, err := chromedp.Run(browser, chromedp.Evaluate[string]("document.body.innerText"))
		if !strings.Contains(text, "shut down or rebooted") {
			return errors.Join(err, fmt.Errorf("got the page %q", text))
		}

		return nil
	})

	return browser, "http://127.0.0.1:7440"
}

func (l ownCodeLab) testNewLaptop(t *testing.T) {
	l.must(t, "rm -r .config .terraform.d")
	l.follow(t, "Install", "Existing cluster", "is ready")
	l.must(t, "cd django; terraform plan -no-color", "No changes")
}
