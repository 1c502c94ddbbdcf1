package command

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// start runs a command until the test ends, and returns the lines it prints.
func start(t *testing.T, args ...string) *bufio.Scanner {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r, w := io.Pipe()
	env := cli.New(strings.NewReader(""), w, withoutDelayNotes{w})
	done := make(chan struct{})

	go func() {
		defer close(done)

		w.CloseWithError(execute(ctx, env, args))
	}()

	t.Cleanup(func() {
		cancel()
		r.Close()
		<-done
	})

	return bufio.NewScanner(r)
}

// testPortForward sends data through a forwarded port to a pod that echoes it, twice.
func testPortForward(t *testing.T, c *testcluster.Cluster) {
	front := &api.Service{
		Meta: api.Meta{Name: "front", Namespace: api.DefaultNamespace},
		Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 8080, Target: "80"}}},
	}

	if _, err := client.Of(c.Client(), api.Services).Create(t.Context(), front); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { ok(t, "delete", "service", "front") })

	lines := start(t, "port-forward", "app/web", "0:80")
	if !lines.Scan() {
		t.Fatal(lines.Err())
	}

	address, _, ok := strings.Cut(lines.Text(), " -> app/web port 80")
	if !ok {
		t.Fatalf("port-forward printed %q, want its address and target", lines.Text())
	}

	for _, text := range []string{"hello", strings.Repeat("0123456789", 50_000)} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}

		go func() {
			_, _ = io.WriteString(conn, text)
			_ = conn.(*net.TCPConn).CloseWrite()
		}()

		got, err := io.ReadAll(conn)
		conn.Close()

		if err != nil || string(got) != text {
			t.Errorf("received %d bytes of %d (%v)", len(got), len(text), err)
		}
	}

	service := start(t, "port-forward", "service/front", "0:8080")
	if !service.Scan() || !strings.HasSuffix(service.Text(), " -> app/web port 80") {
		t.Errorf("port-forward of a service printed %q (%v)", service.Text(), service.Err())
	}

	refused(t, "service front has no port 80: its ports are 8080", "port-forward", "service/front", "80")
	unanswered(t, "invalid port", "port-forward", "app/web", "80:x")
	refused(t, "app/default/nope", "port-forward", "app/nope", "80")
	unanswered(t, "use app/<name>, service/<name> or pod/<name>", "port-forward", "node/w1", "80")
}

// testRevokedPermissions checks that open logs, exec and port-forward commands end when the
// token is revoked or its role loses the permission, and that the error names the reason.
func testRevokedPermissions(t *testing.T, c *testcluster.Cluster) {
	ok(t, "role", "set", "narrow", "--rule", "read apps,pods in default")

	for _, role := range []string{"kept", "narrowed"} {
		ok(t, "role", "set", role, "--rule", "read apps,pods in default", "--rule", "logs,exec,connect pods in default")
	}

	type running struct {
		*bufio.Scanner
		what, want string
	}

	var all []running
	pod := "pod/" + podNames(t)[0]
	for _, of := range []struct{ role, logs, exec, connect string }{
		{"kept", "it was revoked", "it was revoked", "it was revoked"},
		{
			"narrowed",
			"token narrowed may not read the logs of pods in default",
			"token narrowed may not run commands in pods in default",
			"token narrowed may not connect to ports of pods in default",
		},
	} {
		t.Setenv("CLUSTERD_TOKEN", strings.TrimSpace(ok(t, "token", "create", of.role, "--role", of.role)))

		for _, cmd := range []struct {
			want string
			args []string
			idle bool // without output or connections
		}{
			{of.logs, []string{"logs", "-f", "--tail", "0", pod}, true},
			{of.logs, []string{"logs", "-f", "app/web"}, false},
			{of.logs, []string{"logs", "-f", pod}, false},
			{of.exec, []string{"exec", pod, "--", "/toolbox", "print=runs", "forever"}, false},
			{of.connect, []string{"port-forward", "app/web", "0:80"}, false},
			{of.connect, []string{"port-forward", pod, "0:80"}, true},
		} {
			r := running{start(t, cmd.args...), strings.Join(cmd.args, " "), cmd.want}
			all = append(all, r)

			if cmd.idle && cmd.args[0] == "logs" {
				continue
			}

			if !r.Scan() {
				t.Fatalf("%s: the output ended (%v), want a first line", r.what, r.Err())
			}

			if address, _, is := strings.Cut(r.Text(), " -> "); is && !cmd.idle {
				conn, err := net.Dial("tcp", address)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()

				fmt.Fprintln(conn, "hello")

				if line, err := bufio.NewReader(conn).ReadString('\n'); err != nil || line != "hello\n" {
					t.Fatalf("received %q (%v), want hello", line, err)
				}
			}
		}

		t.Setenv("CLUSTERD_TOKEN", c.Token())
	}

	ok(t, "delete", "token", "kept")
	ok(t, "role", "set", "narrowed", "--rule", "read apps,pods in default")

	for _, r := range all {
		for r.Scan() {
		}

		if err := r.Err(); err == nil || !strings.Contains(cli.Message(err), r.want) {
			t.Errorf("%s ended with %v, want %s", r.what, err, r.want)
		}
	}

	t.Setenv("CLUSTERD_TOKEN", strings.TrimSpace(ok(t, "token", "create", "narrow", "--role", "narrow")))
	refused(t, "token narrow may not connect to ports of pods in default", "port-forward", "app/web", "0:80")

	if r := clusterd("", "logs", "app/web"); r.code != 1 || strings.Count(r.err, "may not read the logs") != 1 {
		t.Errorf("logs of two pods: got %+v, want exit code 1 and one error", r)
	}
}

func testEvents(t *testing.T) {
	if out := ok(t, "events"); !strings.Contains(out, "app/default/web") || !strings.Contains(out, "is complete with") {
		t.Errorf("events: got %q, want the completed rollout of web", out)
	}

	out := ok(t, "events", "app/web")
	if strings.Contains(out, "pod/default/") || !strings.Contains(out, "rolling_out") {
		t.Errorf("events of the app: got %q, want its rollout and no pods", out)
	}

	if out := ok(t, "events", "app/nope"); out != "" {
		t.Errorf("events of nothing: got %q, want no output", out)
	}

	lines := start(t, "events", "-f", "app/web")
	for lines.Scan() {
		if strings.Contains(lines.Text(), "is complete with") {
			return
		}
	}

	t.Errorf("no completed rollout: %v", lines.Err())
}

// testImages checks that a load prints only the digest, sends only new layers, and can be undone.
func testImages(t *testing.T) {
	eventuallyPrints(t, []string{"docker.io/library/nginx:1.27", "w1,w2"}, "image", "list", "--nodes")

	base := make([]byte, 3<<20)
	_, _ = rand.Read(base) // it never fails

	load := func(code string, flags ...string) (stdout, stderr string) {
		t.Helper()

		path := t.TempDir() + "/own.tar"
		if err := os.WriteFile(path, archivetest.Build("own:1", string(base), code), 0o600); err != nil {
			t.Fatal(err)
		}

		r := clusterd("", append([]string{"image", "load", path}, flags...)...)
		if r.code != 0 || !regexp.MustCompile(`^own@sha256:[0-9a-f]{64}\n$`).MatchString(r.out) {
			t.Fatalf("image load: got %+v, want only the name and digest", r)
		}

		return strings.TrimSpace(r.out), r.err
	}

	shared, progress := load("one", "--all-namespaces")
	if !strings.Contains(progress, "for all namespaces: 0 of 2 layers") {
		t.Errorf("first load: got %q, want all layers for all namespaces", progress)
	}

	_, progress = load("two") // as an admin, who could share it
	if !regexp.MustCompile(`(?s)namespace default: 1 of 2 layers.*sent \dKi\n`).MatchString(progress) {
		t.Errorf("second load: got %q, want one small layer for the namespace", progress)
	}

	eventuallyPrints(t, []string{api.ShortImage(shared), "w1,w2", "unused"}, "image", "list")
	ok(t, "image", "rm", "own:1")
	refused(t, "--all-namespaces", "image", "rm", "own:1")
	ok(t, "image", "rm", shared, "--all-namespaces")
	refused(t, "no loaded image has this name", "image", "rm", "own:1")
	unanswered(t, "not an image reference", "image", "rm", "No!")
}

// testOneOff runs commands with the role deployer.
func testOneOff(t *testing.T) {
	token := strings.TrimSpace(ok(t, "token", "create", "one-off", "--role", "default/deployer"))
	admin := os.Getenv("CLUSTERD_TOKEN")
	t.Setenv("CLUSTERD_TOKEN", token)

	r := clusterd("input", "job", "run", "app/web", "-it", "--", "/toolbox",
		"env=CLUSTERD_APP_NAME", "print=$(CLUSTERD_APP_NAME)", "cat", "warn=late", "exit=3")
	if want := "web\n$(CLUSTERD_APP_NAME)\ninput"; r.code != 3 || r.out != want || !strings.Contains(r.err, "late") {
		t.Errorf("got %+v, want code 3, the output %q, and the error output", r, want)
	}

	r = clusterd("", "job", "run", "web", "--", "/toolbox", "oom")
	if r.code != 137 || !strings.Contains(r.err, "more --memory") {
		t.Errorf("got %+v, want code 137 and the way out", r)
	}

	// With a terminal, the error output would be a part of the output.
	r = clusterd("input", "exec", "-it", "app/web", "--", "/toolbox", "cat", "warn=late")
	if r.code != 0 || r.out != "input" || !strings.Contains(r.err, "late") {
		t.Errorf("exec -it with piped input: got %+v, want the input, and the error output apart from it", r)
	}

	detached := strings.Fields(ok(t, "job", "run", "app/web", "--no-wait", "--", "sleep", "100"))[0]
	ok(t, "exec", "app/web", "--", "/toolbox", "print=hunter2")
	unanswered(t, "remove -i and -t", "job", "run", "app/web", "--no-wait", "-i", "--", "sh")

	t.Setenv("CLUSTERD_TOKEN", admin)

	if r := clusterd("", "delete", "token", "one-off"); !strings.Contains(r.err, "job cancel "+detached+" -n default") {
		t.Errorf("delete token: got %+v, want the command that stops %s", r, detached)
	}

	want := regexp.MustCompile(`(?s)delete +token/one-off +roles: \["default/deployer"\]\n.*` +
		`one-off +- +exec +app/default/web +pod: web-\S+, command: /toolbox\n`)
	if out := ok(t, "changes", "-A"); !want.MatchString(out) {
		t.Errorf("got the changes\n%s\nwant %s", out, want)
	}

	ok(t, "job", "cancel", detached)
	eventuallyReturns(t, "no one-off pod", []string{"get", "pods"}, func(r result) bool {
		return r.code == 0 && !strings.Contains(r.out, "-run-")
	})

	if out := ok(t, "changes", "app/web", "--no-sessions"); !strings.Contains(out, " run ") {
		t.Errorf("got the changes\n%s\nwant the commands among them", out)
	}

	refused(t, "runs no one-off command", "job", "cancel", "pod/"+podNames(t)[0])

	for _, args := range []string{"app/web", "report -it", "report --", "report sh"} {
		unanswered(t, "must follow --", strings.Fields("job run "+args)...)
	}
}
