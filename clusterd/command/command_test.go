package command

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.IgnoreLogins()
	testkit.Main(m, "gopkg.in/natefinch/lumberjack%2ev2.(*Logger).millRun")
}

// quickUpdate completes a rollout as soon as its pods are ready.
var quickUpdate = &api.Update{HealthyFor: "0s"}

// result is how a run of the program ended.
type result struct {
	code     int
	out, err string
}

func clusterd(stdin string, args ...string) result {
	var out, errOut bytes.Buffer
	code := Main(args, strings.NewReader(stdin), &out, withoutDelayNotes{&errOut})

	return result{code, out.String(), errOut.String()}
}

// delayNote matches what any command prints to stderr when a server or a node is slow.
var delayNote = regexp.MustCompile(`^waiting for (the cluster: .*|.* to answer( for \S+)?)\n$`)

// withoutDelayNotes drops each delayNote, so that the output does not depend on the speed of the machine.
type withoutDelayNotes struct{ to io.Writer }

func (w withoutDelayNotes) Write(line []byte) (int, error) {
	if delayNote.Match(line) {
		return len(line), nil
	}

	return w.to.Write(line)
}

// eventuallyPrints repeats a command until it succeeds and prints all wanted texts. It is for what the cluster
// writes in the background, and for commands that leave out nodes that are slow.
func eventuallyPrints(t *testing.T, want []string, args ...string) {
	t.Helper()

	eventuallyReturns(t, fmt.Sprintf("success and %q", want), args, func(r result) bool {
		isMissing := func(text string) bool { return !strings.Contains(r.out, text) }
		return r.code == 0 && !slices.ContainsFunc(want, isMissing)
	})
}

// eventuallyBegins repeats a command until it succeeds and its output begins with want.
func eventuallyBegins(t *testing.T, want string, args ...string) {
	t.Helper()

	eventuallyReturns(t, fmt.Sprintf("success and %q first", want), args, func(r result) bool {
		return r.code == 0 && strings.HasPrefix(r.out, want)
	})
}

// eventuallyReturns repeats a command until isWanted accepts its result, which want describes.
func eventuallyReturns(t *testing.T, want string, args []string, isWanted func(result) bool) {
	t.Helper()

	testkit.EventuallyNoError(t, "clusterd "+strings.Join(args, " ")+" has the wanted result", func() error {
		if r := clusterd("", args...); !isWanted(r) {
			return fmt.Errorf("got exit code %d and\n%s%swant %s", r.code, r.out, r.err, want)
		}

		return nil
	})
}

// ok runs a command that must succeed, and returns what it printed.
func ok(t *testing.T, args ...string) string {
	t.Helper()

	r := clusterd("", args...)
	if r.code != 0 {
		t.Fatalf("clusterd %s: exit code %d\n%s%s", strings.Join(args, " "), r.code, r.out, r.err)
	}

	return r.out
}

// refused runs a command that must get a bad answer, and fail with an error that contains want.
func refused(t *testing.T, want string, args ...string) {
	t.Helper()
	fails(t, 1, want, args)
}

// unanswered is refused for a command that cannot ask, such as because of wrong arguments.
func unanswered(t *testing.T, want string, args ...string) {
	t.Helper()
	fails(t, 2, want, args)
}

func fails(t *testing.T, code int, want string, args []string) {
	t.Helper()

	r := clusterd("", args...)
	if r.code != code || !strings.Contains(r.err, want) {
		t.Errorf("clusterd %s: got exit code %d, want %d and %q in\n%s",
			strings.Join(args, " "), r.code, code, want, r.err)
	}

	if r.out != "" {
		t.Errorf("clusterd %s failed and printed to stdout: %q", strings.Join(args, " "), r.out)
	}
}

func TestUsageErrors(t *testing.T) {
	for _, name := range []string{"CLUSTERD_ADDR", "CLUSTERD_TOKEN", "CLUSTERD_CACERT", "CLUSTERD_NAMESPACE"} {
		t.Setenv(name, "")
	}

	unanswered(t, "CLUSTERD_ADDR is not set", "get", "pods")
	unanswered(t, `unknown kind "ports": use one of`, "get", "ports")
	unanswered(t, "want one of text, json, wide", "get", "pods", "-o", "xml")
	unanswered(t, "use app/<name>, job/<name>, pod/<name>, route/<name>, node/<name> or server/<name>",
		"logs", "volume/data", "--addr", "https://127.0.0.1:1")
	t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:1")
	unanswered(t, "CLUSTERD_TOKEN is not set", "get", "pods")
	t.Setenv("CLUSTERD_TOKEN", pki.NewJoinToken(strings.Repeat("a", 64)).Reveal())
	unanswered(t, "this is a join token", "get", "pods")
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	unanswered(t, "CLUSTERD_CACERT: read the CA certificate", "get", "pods", "--cacert", "/nonexistent")
	unanswered(t, "PEM block 1 is damaged", "get", "pods", "--cacert", "-----BEGIN NOTHING-----")
	unanswered(t, "use pod/<name>", "describe", "pod/")
	unanswered(t, `"pod" has no name: use clusterd describe pod/<name>`, "describe", "pod")
	unanswered(t, "no command to run", "exec", "pod/web")
	unanswered(t, "--role", "token", "create")
	unanswered(t, "usage: clusterd get <kind> [name]", "get")
	unanswered(t, `unknown command "drian" for "clusterd node": available commands are confirm-off, cordon, drain`,
		"node", "drian", "w1")
	unanswered(t, `"zone": use <key>=<value> to set a key, or <key>- to remove it`, "node", "label", "w1", "zone")

	unanswered(t, "use clusterd delete token <name>", "token", "delete", "ci")
	unanswered(t, "use clusterd describe node <name>", "node", "describe", "w1")

	if out := ok(t, "node"); !strings.Contains(out, "uncordon") {
		t.Errorf("clusterd node: got %q, want the list of its commands", out)
	}

	r := clusterd("", "version")
	if r.code != 0 || !strings.HasPrefix(r.out, "clusterd ") ||
		!strings.HasPrefix(r.err, "cannot get the versions of the servers: ") {
		t.Errorf("version without a reachable cluster: got %+v, want the own version and a warning", r)
	}
}

// TestCluster runs the commands against a real control plane with simulated nodes. The
// subtests share the cluster and depend on their order.
func TestCluster(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for rollouts in real time")

	c := testcluster.Start(t, testcluster.Config{Nodes: 2, Etcd: true})
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_NAMESPACE", "")
	replicas := 2

	app := &api.App{
		Meta: api.Meta{Name: "web", Namespace: api.DefaultNamespace},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:1.27"}},
			Replicas:    &replicas,
		},
	}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	c.Await("two pods serve", func(ctx context.Context) (bool, error) {
		a, err := client.Of(c.Client(), api.Apps).Get(ctx, api.DefaultNamespace, "web")
		return err == nil && a.Status.Ready == 2 && a.Status.Rollout.Phase == api.RolloutComplete, err
	})
	t.Run("get", testGet)
	t.Run("habits", testHabits)
	t.Run("watch", testWatch)
	t.Run("watch states", testWatchShowsStates)
	t.Run("describe", testDescribe)
	t.Run("export", testExport)
	t.Run("describe every kind", func(t *testing.T) { testDescribeEveryKind(t, c) })
	t.Run("complete", testComplete)
	t.Run("names", testNames)
	t.Run("logs", testLogs)
	t.Run("logs by label", func(t *testing.T) { testLabelledLogs(t, c) })
	t.Run("why with error and change", func(t *testing.T) { testWhyHasErrorAndChange(t, c) })
	t.Run("run", func(t *testing.T) { testRun(t, c) })
	t.Run("follow ends", func(t *testing.T) { testFollowEnds(t, c) })
	t.Run("exec", testExec)
	t.Run("image", testImages)
	t.Run("one-off", testOneOff)
	t.Run("port-forward", func(t *testing.T) { testPortForward(t, c) })
	t.Run("events", testEvents)
	t.Run("cordon", testCordon)
	t.Run("drain", testDrain)
	t.Run("label and taint", testLabelAndTaint)
	t.Run("why", testWhy)
	t.Run("json", testJSON)
	t.Run("rebalance", testRebalance)
	t.Run("token", func(t *testing.T) { testToken(t, c) })
	t.Run("role", testRole)
	t.Run("changes", testChanges)
	t.Run("revoked permissions", func(t *testing.T) { testRevokedPermissions(t, c) })
	t.Run("follow", func(t *testing.T) { testFollow(t, c) })
	t.Run("logs of replaced pods", func(t *testing.T) { testReplacedLogs(t, c) })
	t.Run("rollout", func(t *testing.T) { testRollout(t, c) })
	t.Run("pause", func(t *testing.T) { testPause(t, c) })
	t.Run("top", func(t *testing.T) { testTop(t, c) })
	t.Run("route reissue", func(t *testing.T) { testRouteReissue(t, c) })
	t.Run("delete used objects", func(t *testing.T) { testDeleteUsed(t, c) })
	t.Run("delete a namespace", func(t *testing.T) { testDeleteNamespace(t, c) })
	t.Run("delete", testDelete)
	t.Run("confirm-off", func(t *testing.T) { testConfirmOff(t, c) })
	t.Run("confirm-off of a deleted node", func(t *testing.T) { testConfirmDeletedOff(t, c) })
}

// podNames waits until the two pods of the app web are ready and no others exist, and returns their names
// from the output of -o json.
func podNames(t *testing.T) (names []string) {
	t.Helper()

	testkit.EventuallyNoError(t, "only two ready pods exist", func() error {
		var list struct{ Items []*api.Pod }
		if err := json.Unmarshal([]byte(ok(t, "get", "pods", "-o", "json")), &list); err != nil {
			return err
		}

		names = nil

		for _, p := range list.Items {
			if p.Spec.Node == "" || p.Status.Phase != api.PhaseRunning || !p.Status.Ready || p.Meta.IsDeleting() {
				return fmt.Errorf("pod %s on node %q is %s (ready: %t, deleting: %t), want it running and ready",
					p.Meta.Name, p.Spec.Node, p.Status.Phase, p.Status.Ready, p.Meta.IsDeleting())
			}

			names = append(names, p.Meta.Name)
		}

		if len(names) != 2 {
			return fmt.Errorf("got the pods %v, want 2", names)
		}

		return nil
	})

	return names
}

func testGet(t *testing.T) {
	podNames(t)
	eventuallyPrints(t, []string{"NAME", "HEALTH", "w1", "w2", "ready"}, "get", "nodes")

	if out := ok(t, "get", "app", "web"); !strings.Contains(out, "2/2") || strings.Contains(out, "NAMESPACE") {
		t.Errorf("get app web: got\n%swant 2/2 pods and no namespace", out)
	}

	var app api.App

	out := ok(t, "get", "app/web", "-o", "json")
	if json.Unmarshal([]byte(out), &app) != nil || app.Meta.Name != "web" {
		t.Errorf("one object as JSON: got\n%swant the app, not a list", out)
	}

	if out := ok(t, "get", "apps", "-A"); !strings.Contains(out, "NAMESPACE") {
		t.Errorf("get apps -A: got\n%swant the column NAMESPACE", out)
	}

	if out := ok(t, "get", "services", "-o", "json"); strings.Join(strings.Fields(out), "") != `{"items":[]}` {
		t.Errorf("no services as JSON: got %s, want an empty list", out)
	}

	r := clusterd("", "get", "services")
	if r.code != 0 || r.out != "" || !strings.Contains(r.err, "No services in namespace default") {
		t.Errorf("no services as a table: got %+v, want only a note on stderr", r)
	}

	refused(t, "app/default/nope", "get", "app", "nope")

	for _, selector := range []string{"a!=b", "a==b", "!a", "a in (b)"} {
		unanswered(t, "form key=value", "get", "apps", "-l", selector)
	}
}

func testWatch(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	pr, pw := io.Pipe()
	env := cli.New(strings.NewReader(""), pw, io.Discard)
	done := make(chan error, 1)

	go func() {
		done <- execute(ctx, env, []string{"get", "namespaces", "-w", "-o", "json"})
		pw.Close()
	}()
	lines := json.NewDecoder(pr)

	next := func() (ev struct {
		Type   api.EventType
		Object struct{ Meta api.Meta }
	}) {
		if err := lines.Decode(&ev); err != nil {
			t.Fatal(err)
		}

		return ev
	}

	if ev := next(); ev.Type != api.EventPut || ev.Object.Meta.Name != "default" {
		t.Errorf("first change is %+v, want the existing namespace", ev)
	}

	cl, err := env.Cluster.NewClient()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()

	_, err = client.Of(cl, api.Namespaces).Create(t.Context(), &api.Namespace{Meta: api.Meta{Name: "shop"}})
	if err != nil {
		t.Fatal(err)
	}

	if ev := next(); ev.Type != api.EventPut || ev.Object.Meta.Name != "shop" {
		t.Errorf("second change is %+v, want the new namespace", ev)
	}

	go func() { _, _ = io.Copy(io.Discard, pr) }()
	ok(t, "delete", "namespace", "shop")
	cancel()

	if err := testkit.Receive(t, "the watch ends", done); err != nil {
		t.Errorf("watch ended with %v", err)
	}
}

func testWatchShowsStates(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	pr, pw := io.Pipe()
	done := make(chan error, 1)

	go func() {
		done <- execute(ctx, cli.New(strings.NewReader(""), pw, io.Discard), []string{"get", "nodes", "--watch"})
		pw.Close()
	}()

	header, err := bufio.NewReader(pr).ReadString('\n')
	if err != nil || !strings.Contains(header, " STATE ") {
		t.Errorf("got the header %q (%v), want one with STATE", header, err)
	}

	go func() { _, _ = io.Copy(io.Discard, pr) }()
	cancel()

	if err := testkit.Receive(t, "the watch ends", done); err != nil {
		t.Errorf("watch ended with %v", err)
	}
}

func testDescribe(t *testing.T) {
	eventuallyPrints(t, []string{
		"app/default/web", `image    = "nginx:1.27"`, "2 of 2", "complete", "REFERENCE", "nginx:1.27   sha256:",
		"Pods", "web-", "Events", "is complete with",
	}, "describe", "app", "web")

	pod := podNames(t)[0]
	out := ok(t, "describe", "pod/"+pod)
	for _, want := range []string{"Container main", "phase        running", "node         w"} {
		if !strings.Contains(out, want) {
			t.Errorf("describe pod lacks %q:\n%s", want, out)
		}
	}

	want := []string{"health       ready", "default/web-", "by node:w1 (nodeagent/"}
	eventuallyPrints(t, want, "describe", "node", "w1")
}

// testDescribeEveryKind checks that describe works for each kind in api.Kinds.
func testDescribeEveryKind(t *testing.T, c *testcluster.Cluster) {
	ctx := t.Context()
	cl := c.Client()
	web := &api.Service{
		Meta: api.Meta{Name: "web", Namespace: api.DefaultNamespace},
		Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}},
	}

	if _, err := client.Of(cl, api.Services).Create(ctx, web); err != nil {
		t.Fatal(err)
	}

	volume := &api.Volume{
		Meta: api.Meta{Name: "data", Namespace: api.DefaultNamespace},
		Spec: api.VolumeSpec{Size: "16Mi"},
	}

	if _, err := client.Of(cl, api.Volumes).Create(ctx, volume); err != nil {
		t.Fatal(err)
	}

	config := &api.Config{
		Meta: api.Meta{Name: "web", Namespace: api.DefaultNamespace},
		Spec: api.ConfigSpec{Data: map[string]string{"level": "debug"}},
	}

	if _, err := client.Of(cl, api.Configs).Create(ctx, config); err != nil {
		t.Fatal(err)
	}

	secret := &api.Secret{
		Meta: api.Meta{Name: "db", Namespace: api.DefaultNamespace},
		Spec: api.SecretSpec{Data: map[string]string{"url": "hunter2-swordfish"}},
	}

	if _, err := client.Of(cl, api.Secrets).Create(ctx, secret); err != nil {
		t.Fatal(err)
	}

	out := ok(t, "keys", "rotate", "secrets")
	if !strings.Contains(out, "re-encrypted 1 secret versions\n") || !strings.Contains(out, "(the last one encrypts)") {
		t.Errorf("keys rotate secrets: got\n%swant 1 version encrypted again, and the keys", out)
	}

	site := t.TempDir()
	ok(t, "identity", "publish", site)

	for path, want := range map[string]string{api.DiscoveryPath: `"jwks_uri"`, api.JWKSPath: `"kid"`} {
		if got, err := os.ReadFile(filepath.Join(site, path)); !strings.Contains(string(got), want) {
			t.Errorf("identity publish: %s has %s (%v), want %s", path, got, err, want)
		}
	}

	image := &api.Image{
		Meta: api.Meta{Name: "loaded", Namespace: api.DefaultNamespace},
		Spec: api.ImageSpec{Repository: "docker.io/library/loaded", Digest: "sha256:" + strings.Repeat("0", 64)},
	}

	if _, err := client.Of(cl, api.Images).Create(ctx, image); err != nil {
		t.Fatal(err)
	}

	ok(t, "role", "set", "auditor", "--rule", "read * in *")

	job := &api.Job{
		Meta: api.Meta{Name: "report", Namespace: api.DefaultNamespace},
		Spec: api.JobSpec{Schedule: "0 0 1 1 *", Suspend: new(true)},
	}

	job.Spec.Image = "report:1"
	if _, err := client.Of(cl, api.Jobs).Create(t.Context(), job); err != nil {
		t.Fatal(err)
	}

	c.Await("the job has its next tick", func(ctx context.Context) (bool, error) {
		j, err := client.Of(cl, api.Jobs).Get(ctx, api.DefaultNamespace, "report")
		return err == nil && !j.Status.Next.IsZero(), err
	})
	c.Await("the service has endpoints", func(ctx context.Context) (bool, error) {
		s, err := client.Of(cl, api.EndpointSlices).Get(ctx, api.DefaultNamespace, "web-0")
		return err == nil && len(s.Spec.Addresses) == 2, nil
	})

	for path, spec := range map[string]string{
		"/v1/networks/cluster":               `{"encrypt":false}`,
		"/v1/namespaces/default/routes/shop": `{"hosts":["shop.test"],"service":"web","on_demand":"/check"}`,
		"/v1/namespaces/default/jobs/sealed": `{"image":"report:1","suspend":true,"access":{"from":["web"]}}`,
	} {
		if err := cl.Call(t.Context(), "PUT", path, nil, json.RawMessage(`{"spec":`+spec+`}`), nil); err != nil {
			t.Fatal(err)
		}

		defer func() { _ = cl.Call(t.Context(), "DELETE", path, nil, nil, nil) }()
	}

	edge := c.Nodes["w1"].Hollow.Client()
	if err := edge.ClaimDomain(ctx, api.DefaultNamespace, "shop", "customer.test"); err != nil {
		t.Fatal(err)
	}

	ok(t, "get", "domain", "customer.test")
	refused(t, "domain/default/stranger.test: not found", "describe", "domain", "stranger.test")

	c.Await("the job has an access group", func(ctx context.Context) (bool, error) {
		groups, _, err := client.Of(cl, api.AccessGroups).List(ctx, api.DefaultNamespace, nil)
		return len(groups) > 0, err
	})

	login := &api.Login{Meta: api.Meta{Name: "okta"}}
	login.Spec = api.LoginSpec{
		Issuer:   "https://id.test",
		ClientID: "cli",
		Rules:    map[string]api.LoginRule{"all": {Claims: map[string]string{"sub": "*"}, Roles: []string{"admin"}}},
	}

	if _, err := client.Of(cl, api.Logins).Create(t.Context(), login); err != nil {
		t.Fatal(err)
	}

	hook := &api.Notification{Meta: api.Meta{Name: "ops"}}
	hook.Spec.URL.Secret = api.SecretRef{Namespace: "hooks", Name: "chat"}

	if _, err := client.Of(cl, api.Notifications).Create(t.Context(), hook); err != nil {
		t.Fatal(err)
	}

	defer ok(t, "delete", "notification", "ops")

	pool := &api.NodePool{Meta: api.Meta{Name: "spot"}}
	pool.Spec = api.NodePoolSpec{MaxNodes: 3, Taints: map[string]string{"spot": "yes"}}

	if _, err := client.Of(cl, api.NodePools).Create(t.Context(), pool); err != nil {
		t.Fatal(err)
	}

	defer ok(t, "delete", "nodepool", "spot")

	want := map[string][]string{
		"Notification": {"the secret with the URL does not exist"},
		"NodePool":     {"max_nodes"},

		"Login":       {"https://id.test", "claims"},
		"Route":       {"https://shop.test", "serving", "Domains"},
		"Domain":      {"customer.test"},
		"Network":     {"encrypt"},
		"AccessGroup": {"kind"},
		"App":         {"Rollout"},
		"Job":         {"suspended", "next"},
		"Pod":         {"Container main"},
		"Service":     {"web.default.svc.cluster.local", "STATE"},
		"Endpoints":   {"addresses = [", "    pod      = \"web-"},
		"Volume":      {"16Mi", "phase", "pending"},
		"Node":        {"allocatable"},
		"Namespace":   {"Spec"},
		"Server":      {"leader", "version"},
		"Image":       {"docker.io/library/loaded", "unused_since"},
		"Token":       {"role", "hash"},
		"Role":        {"verbs", "read"},
		"Event":       {"MESSAGE"},
		"Config":      {"level", "debug"},
		"Secret":      {"hash"},
		"Content":     {"config/web"},
	}

	for _, k := range api.Kinds {
		t.Run(k.Info().Name, func(t *testing.T) { testDescribeKind(t, k.Info(), want[k.Info().Name]) })
	}
}

// testDescribeKind checks that the description of the first object of a kind has its name and the wanted texts.
func testDescribeKind(t *testing.T, kind api.Info, want []string) {
	var list struct{ Items []struct{ Meta api.Meta } }

	testkit.Eventually(t, "there are "+kind.Plural, func() bool {
		if err := json.Unmarshal([]byte(ok(t, "get", kind.Plural, "-o", "json")), &list); err != nil {
			t.Fatal(err)
		}

		return len(list.Items) > 0
	})

	name := list.Items[0].Meta.Name
	args := []string{"describe", strings.ToLower(kind.Name), name}

	if len(want) == 0 {
		t.Fatalf("add a row for %s to testDescribeEveryKind, to check this output:\n%s", kind.Name, ok(t, args...))
	}

	eventuallyPrints(t, append(want, name), args...)
	ok(t, "get", kind.Plural, "-o", "wide")
}

func testComplete(t *testing.T) {
	pod := podNames(t)[0]
	for _, try := range []struct {
		words []string
		want  string
	}{
		{[]string{"get", "nam"}, "namespaces"},
		{[]string{"get", "node", "w"}, "w1\nw2\n"},
		{[]string{"describe", "app/"}, "app/web\n"},
		{[]string{"delete", "pods", pod}, pod + "\n"},
		{[]string{"logs", "a"}, "app/\n"},
		{[]string{"logs", "-f", "app/w"}, "app/web\n"},
		{[]string{"exec", "pod/"}, "pod/" + pod + "\n"},
		{[]string{"rollout", "status", "w"}, "web\n"},
		{[]string{"rollout", "status", "app/w"}, "app/web\n"},
		{[]string{"node", "drain", "w1"}, "w1\n"},
		{[]string{"logs", "-n", "def"}, "default\n"},
	} {
		t.Run(strings.Join(try.words, " "), func(t *testing.T) {
			// Completion offers no names if the cluster is slow.
			eventuallyBegins(t, try.want, append([]string{"__complete"}, try.words...)...)
		})
	}

	for _, none := range [][]string{{"logs", "volume/"}, {"get", "node", "w1", ""}, {"get", "bogus", ""}} {
		if out := ok(t, append([]string{"__complete"}, none...)...); !strings.HasPrefix(out, ":") {
			t.Errorf("%v completes to\n%swant nothing", none, out)
		}
	}
}

func testLogs(t *testing.T) {
	names := podNames(t)
	out := ok(t, "logs", "app/web")
	for _, name := range names {
		if !strings.Contains(out, "["+name+"] listening\n") {
			t.Errorf("logs of the app lack %s:\n%s", name, out)
		}
	}

	if out := ok(t, "logs", "pod/"+names[0], "--tail", "1"); out != "listening\n" {
		t.Errorf("logs of a pod: got %q, want its last line", out)
	}

	if out := ok(t, "logs", "pod/"+names[0], "--tail", "0"); out != "" {
		t.Errorf("logs --tail 0: got %q, want nothing", out)
	}

	refused(t, "it has main", "logs", "pod/"+names[0], "-c", "nope")

	if r := clusterd("", "logs", "app/web", "-c", "nope"); r.code != 1 || strings.Count(r.err, "it has main") != 1 {
		t.Errorf("logs of an app without the container: got %+v, want exit code 1 and one error", r)
	}

	refused(t, "app/default/nope", "logs", "app/nope")
}

func testExec(t *testing.T) {
	pod := "pod/" + podNames(t)[0]
	if out := ok(t, "exec", pod, "--", "echo", "hello"); out != "hello\n" {
		t.Errorf("exec: got %q, want hello", out)
	}

	if out := ok(t, "exec", "app/web", "--", "echo", "-n"); out != "-n\n" {
		t.Errorf("exec in an app: got %q, want -n", out)
	}

	t.Run("flags after the name", func(t *testing.T) {
		if out := ok(t, "exec", pod, "-c", "main", "-n", "default", "--", "echo", "-n"); out != "-n\n" {
			t.Errorf("exec: got %q, want -n", out)
		}

		if out := ok(t, "exec", pod, "echo", "-c"); out != "-c\n" {
			t.Errorf("exec without dashes: got %q, want -c", out)
		}

		refused(t, "nope", "exec", pod, "-c", "nope", "--", "true")
		unanswered(t, "unknown flag: --nope", "exec", pod, "--nope", "--", "true")
		unanswered(t, "no command to run", "exec", pod, "-t")
	})
	t.Run("another image", func(t *testing.T) {
		if out := ok(t, "exec", pod, "--image", "toolbox", "--", "/toolbox", "print=hello"); out != "hello\n" {
			t.Errorf("exec --image: got %q, want hello", out)
		}

		fails(t, 127, "clusterd exec -n default "+pod+" --image busybox", []string{"exec", pod, "--", "nosuch"})
		unanswered(t, "--image must name an image", "exec", pod, "--image", "", "--", "true")
	})
	refused(t, "not found", "exec", "pod/nope", "--", "true")
	unanswered(t, "use app/<name> or pod/<name>", "exec", "node/w1", "--", "true")
	refused(t, "app/default/nope", "exec", "app/nope", "--", "true")
}

// testFollow checks that logs -f resumes after a restart of the server without repeating
// lines, and includes new pods.
func testFollow(t *testing.T, c *testcluster.Cluster) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	pr, pw := io.Pipe()
	env := cli.New(strings.NewReader(""), pw, io.Discard)
	done := make(chan error, 1)

	go func() {
		done <- execute(ctx, env, []string{"logs", "-f", "app/web"})
		pw.Close()
	}()
	lines := make(chan string, 100)

	go func() {
		for s := bufio.NewScanner(pr); s.Scan(); {
			lines <- s.Text()
		}

		close(lines)
	}()

	var got []string

	await := func(n int) {
		t.Helper()

		for len(got) < n {
			got = append(got, testkit.Receive(t, fmt.Sprintf("%d pods have printed a line", n), lines))
		}
	}

	before := podNames(t)

	await(2)
	c.Server.Stop()
	c.Server.Start()
	c.Await("the API answers", func(ctx context.Context) (bool, error) {
		_, err := client.Of(c.Client(), api.Apps).Get(ctx, api.DefaultNamespace, "web")
		return err == nil, err
	})
	c.Await("the nodes are connected", func(context.Context) (bool, error) {
		return strings.Count(clusterd("", "logs", "app/web").out, "] listening\n") == 2, nil
	})
	ok(t, "delete", "pod", before[0])
	await(3)
	cancel()

	for l := range lines {
		got = append(got, l)
	}

	if err := <-done; err != nil {
		t.Errorf("logs -f ended with %v", err)
	}

	// The new pod may have the name of the deleted one.
	added := slices.DeleteFunc(podNames(t), func(name string) bool { return name == before[1] })

	var want []string
	for _, name := range slices.Concat(before, added) {
		want = append(want, "["+name+"] listening")
	}

	slices.Sort(got)
	slices.Sort(want)

	if !slices.Equal(got, want) {
		t.Errorf("lines = %q, want %q", got, want)
	}
}

func testCordon(t *testing.T) {
	for _, verb := range []string{"cordon", "cordon", "uncordon"} {
		if out := ok(t, "node", verb, "w1"); out != "node/w1 "+verb+"ed\n" {
			t.Errorf("node %s: got %q, want a confirmation", verb, out)
		}

		if out := ok(t, "get", "node", "w1"); strings.Contains(out, "cordoned") != (verb == "cordon") {
			t.Errorf("node after %s: got\n%swant cordoned only after cordon", verb, out)
		}
	}

	refused(t, "nope", "node", "cordon", "nope")
}

func testToken(t *testing.T, c *testcluster.Cluster) {
	unanswered(t, "--ttl must be positive, or 0 for no expiry, got -1h0m0s",
		"token", "create", "--role", "admin", "--ttl=-1h")

	for flags, uses := range map[string]int{"--role node": 1, "--role server": 1, "--role node --uses 2": 2} {
		join, err := pki.ParseJoinToken(ok(t, strings.Fields("token create "+flags)...))
		if err != nil {
			t.Fatal(err)
		}

		prints(t, fmt.Sprintf(" 0/%d ", uses), "get", "token", join.ID)

		token, err := client.Of(c.Client(), api.Tokens).Get(t.Context(), "", join.ID)
		if err != nil || time.Until(token.Spec.ExpiresAt).Round(10*time.Minute) != time.Hour {
			t.Errorf("%s: got %+v (%v), want an expiry in an hour", flags, token, err)
		}
	}

	t.Setenv("CLUSTERD_TOKEN", strings.TrimSpace(ok(t, "token", "create", "--role", "admin")))
	ok(t, "get", "nodes")
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	unanswered(t, "CLUSTERD_TOKEN", "get", "nodes")

	if pem, err := os.ReadFile(c.CAFile()); err != nil {
		t.Error(err)
	} else {
		t.Setenv("CLUSTERD_TOKEN", c.Token())
		t.Setenv("CLUSTERD_CACERT", string(pem))
		ok(t, "get", "nodes")
	}
}

// testRole checks the permissions of a token with a role, and the errors about missing ones.
func testRole(t *testing.T) {
	out := ok(t, "role", "set", "looker", "--rule", "read,logs pods in default", "--rule", "read nodes")
	if out != "role looker allows read,logs pods in default; read nodes\n" {
		t.Errorf("role set: got %q, want both rules", out)
	}

	if out := ok(t, "get", "roles", "-o", "wide"); !strings.Contains(out, "read,logs pods in default; read nodes") {
		t.Errorf("get roles: got\n%swant the rules of looker", out)
	}

	unanswered(t, "nodes are cluster-scoped", "role", "set", "looker", "--rule", "read nodes in default")
	unanswered(t, "cannot be combined with other roles", "token", "create", "--role", "admin", "--role", "looker")
	refused(t, "role none does not exist", "token", "create", "--role", "none")
	unanswered(t, "--role is required", "token", "create")
	refused(t, `"*/deployer" for all`, "token", "create", "--role", "deployer")
	unanswered(t, "is for the whole cluster", "token", "create", "--role", "admin", "-n", "blog")
	unanswered(t, "names another namespace", "token", "create", "--role", "shop/deployer", "-n", "blog")
	unanswered(t, "a role has no namespace", "role", "set", "looker", "--rule", "read nodes", "-n", "blog")
	ok(t, "token", "create", "blog-ci", "--role", "deployer", "-n", "blog")

	if out := ok(t, "get", "token", "blog-ci"); !strings.Contains(out, "blog/deployer") {
		t.Errorf("get token: got\n%swant the role blog/deployer", out)
	}

	secret := strings.TrimSpace(ok(t, "token", "create", "ci", "--role", "looker", "--ttl", "1h"))
	if !strings.HasPrefix(secret, "ct_ci_") {
		t.Errorf("token ci begins with %.6s, want ct_ci_", secret)
	}

	if out := ok(t, "get", "tokens"); !strings.Contains(out, "looker") {
		t.Errorf("get tokens: got\n%swant the role looker", out)
	}

	t.Setenv("CLUSTERD_TOKEN", secret)

	wantIdentity := regexp.MustCompile(`^identity     user:ci
expires      2\d{3}-.*Z
cluster      https://.*
fingerprint  [0-9a-f]{64}
cluster_id   [a-z2-7]{8}
version      .*
namespaces   default
may          read,logs pods in default
             read nodes
$`)
	if out := ok(t, "whoami"); !wantIdentity.MatchString(out) {
		t.Errorf("whoami: got\n%swant\n%s", out, wantIdentity)
	}

	ok(t, "get", "pods")
	ok(t, "get", "nodes")
	refused(t, `token ci may not read secrets in default: it needs a role with the rule `+
		`{ namespaces = ["default"], kinds = ["secrets"], verbs = ["read"] }`,
		"get", "secrets")
	refused(t, "only those of default", "get", "pods", "-A")
	refused(t, "token ci has rights only in namespace default: use -n default or set CLUSTERD_NAMESPACE=default",
		"get", "pods", "-n", "shop")
	refused(t, "token ci may not write roles", "role", "set", "mine", "--rule", "* * in *")

	r := clusterd("", "version")
	if r.code != 0 || !strings.HasPrefix(r.out, "clusterd ") || strings.Contains(r.out, "server ") ||
		!strings.Contains(r.err, "token ci may not read servers") {
		t.Errorf("version without the right to read servers: got %+v, want the own version and a warning", r)
	}
}

func testChanges(t *testing.T) {
	ok(t, "role", "set", "brief", "--rule", "read pods in default")
	ok(t, "role", "set", "brief", "--rule", "read,logs pods in default")
	ok(t, "delete", "role", "brief")
	const row = `(?m)^\w{3} [ \d]\d \d\d:\d\d:\d\d +\S+ +- +`

	want := regexp.MustCompile(
		`^TIME +BY +RUN +CHANGE +OBJECT +FIELDS\n` + row + `delete +role/brief +rules: .*"logs".*\n` + row +
			`update +role/brief +rules\.rule-1\.verbs: \["read"\] -> \["read","logs"\]\n` + row +
			`create +role/brief +rules: .*\["read"\].*\n$`,
	)
	if out := ok(t, "changes", "role/brief"); !want.MatchString(out) {
		t.Errorf("changes of a deleted role: got\n%swant %s", out, want)
	}

	want = regexp.MustCompile(row + `create +app/default/web\n`)
	if out := ok(t, "changes", "web", "--since", "7d"); !want.MatchString(out) {
		t.Errorf("changes of the app: got\n%swant %s", out, want)
	}

	const none = "No changes of objects that you may read.\n"

	if r := clusterd("", "changes", "-n", "none"); r.code != 0 || r.out != "" || r.err != none {
		t.Errorf("changes of a namespace without any: got %+v, want only a note on stderr", r)
	}

	unanswered(t, "--since", "changes", "--since", "yesterday")
}

func testDelete(t *testing.T) {
	r := clusterd("", "delete", "app", "web")
	if r.code != 0 || r.out != "app/default/web deleted\n" {
		t.Fatalf("delete: got %+v, want exit code 0 and a confirmation", r)
	}

	refused(t, "app/default/web", "get", "app", "web")
	refused(t, "app/default/web", "delete", "app/web")
	refused(t, "--force", "delete", "node", "w1")
	ok(t, "get", "node", "w1")
}

// testDeleteUsed checks that a config, secret or volume that is in use is deleted only
// with --force, and that `why` and `describe` of the app then name it.
func testDeleteUsed(t *testing.T, c *testcluster.Cluster) {
	off := false

	objects := []struct {
		of   string
		make func() error
	}{
		{"config/conf-a", func() error {
			_, err := client.Of(c.Client(), api.Configs).Create(t.Context(), &api.Config{
				Meta: api.Meta{Name: "conf-a", Namespace: "default"},
				Spec: api.ConfigSpec{Data: map[string]string{"level": "info"}},
			})

			return err
		}},
		{"secret/used", func() error {
			_, err := client.Of(c.Client(), api.Secrets).Create(t.Context(), &api.Secret{
				Meta: api.Meta{Name: "used", Namespace: "default"},
				Spec: api.SecretSpec{
					Data:     map[string]string{"url": "x"},
					Generate: map[string]api.Generate{"password": {}},
				},
			})

			return err
		}},
		{"volume/kept", func() error {
			_, err := client.Of(c.Client(), api.Volumes).Create(t.Context(), &api.Volume{
				Meta: api.Meta{Name: "kept", Namespace: "default"},
				Spec: api.VolumeSpec{Size: "16Mi", DeletionProtection: &off},
			})

			return err
		}},
	}

	for _, o := range objects {
		if err := o.make(); err != nil {
			t.Fatal(err)
		}
	}

	app := &api.App{
		Meta: api.Meta{Name: "renamed", Namespace: "default"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{
				Image: "nginx:1.27",
				ContainerSettings: api.ContainerSettings{
					Configs: map[string]string{"LEVEL": "conf-a/level"},
					Secrets: map[string]string{"URL": "used/url"},
					Mounts:  map[string]api.Mount{"/data": {Volume: "kept"}},
				},
			}},
			Update: quickUpdate,
		},
	}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	ok(t, "rollout", "status", "app/renamed")

	for _, o := range objects {
		refused(t, "is used by app/renamed", "delete", o.of)
	}

	ok(t, "delete", "config/conf-a", "--force")
	c.Await("the app misses its config", func(ctx context.Context) (bool, error) {
		a, err := client.Of(c.Client(), api.Apps).Get(ctx, "default", "renamed")
		return err == nil && a.Status.Missing != nil, err
	})

	r := clusterd("", "restart", "app/renamed")
	if r.code != 0 || !strings.Contains(r.err, "config conf-a does not exist") {
		t.Errorf("restart without the config: got %+v, want exit code 0 and a warning", r)
	}

	for _, about := range []string{"why", "describe"} {
		if out := ok(t, about, "app/renamed"); !strings.Contains(out, "config conf-a does not exist") {
			t.Errorf("%s does not name the config:\n%s", about, out)
		}
	}

	ok(t, "delete", "volume/kept", "--force")
	c.Await("why names the volume", func(context.Context) (bool, error) {
		return strings.Contains(ok(t, "why", "app/renamed"), "volume kept does not exist"), nil
	})
	ok(t, "delete", "app/renamed")
	ok(t, "delete", "secret/used")
}

// testDeleteNamespace checks that a namespace that is not empty is deleted only with --force.
func testDeleteNamespace(t *testing.T, c *testcluster.Cluster) {
	_, err := client.Of(c.Client(), api.Namespaces).Create(t.Context(), &api.Namespace{Meta: api.Meta{Name: "team"}})
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"one", "two"} {
		_, err := client.Of(c.Client(), api.Configs).Create(t.Context(), &api.Config{
			Meta: api.Meta{Name: name, Namespace: "team"},
			Spec: api.ConfigSpec{Data: map[string]string{"a": "1"}},
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	refused(t, "also deletes 2 configs: config/one, config/two", "delete", "namespace", "team")
	ok(t, "delete", "namespace", "team", "--force")
}

// testConfirmOff checks that only a dead node can be confirmed off.
func testConfirmOff(t *testing.T, c *testcluster.Cluster) {
	refused(t, "not dead", "node", "confirm-off", "w2")
	c.Nodes["w2"].Kill()
	c.Await("w2 is dead", func(ctx context.Context) (bool, error) {
		n, err := client.Of(c.Client(), api.Nodes).Get(ctx, "", "w2")
		return err == nil && n.Status.Health.Gone(), err
	})

	out := ok(t, "node", "confirm-off", "w2")
	if want := "node/w2 confirmed off: its pods may run on other nodes now\n"; out != want {
		t.Errorf("confirm-off: got %q, want %q", out, want)
	}
}

// testConfirmDeletedOff checks that a pod which a deleted node may still run is replaced after a confirmation.
func testConfirmDeletedOff(t *testing.T, c *testcluster.Cluster) {
	app := &api.App{Meta: api.Meta{Name: "kept", Namespace: api.DefaultNamespace}}
	app.Spec.Image = "nginx:1"
	app.Spec.Stateful = &api.Stateful{OnIsolation: api.KeepIsolated}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
		t.Fatal(err)
	}

	awaitPod := func(what string, matches func(*api.Pod) bool) (pod *api.Pod) {
		c.Await(what, func(ctx context.Context) (bool, error) {
			pods, _, err := client.Of(c.Client(), api.Pods).List(ctx, api.DefaultNamespace, client.By("app", "kept"))
			if len(pods) != 1 {
				return false, err
			}

			pod = pods[0]

			return matches(pod), nil
		})

		return pod
	}

	first := awaitPod("the pod has a node", func(p *api.Pod) bool { return p.Spec.Node != "" })
	ok(t, "delete", "node", first.Spec.Node, "--force")
	awaitPod("the pod waits", func(p *api.Pod) bool { return p.Status.Reason == api.ReasonUnreachable })

	prints(t, "confirmed off", "node", "confirm-off", first.Spec.Node)
	awaitPod("the pod is replaced", func(p *api.Pod) bool { return p.Meta.UID != first.Meta.UID })
}

// prints runs a command that must succeed and print want.
func prints(t *testing.T, want string, args ...string) {
	t.Helper()

	if out := ok(t, args...); !strings.Contains(out, want) {
		t.Errorf("clusterd %s: got\n%swant %q in it", strings.Join(args, " "), out, want)
	}
}

// omits runs a command that must succeed and not print unwanted.
func omits(t *testing.T, unwanted string, args ...string) {
	t.Helper()

	if out := ok(t, args...); strings.Contains(out, unwanted) {
		t.Errorf("clusterd %s: got\n%swant no %q in it", strings.Join(args, " "), out, unwanted)
	}
}

func testDrain(t *testing.T) {
	prints(t, "would break nothing", "node", "drain", "--dry-run", "w1")

	both := clusterd("", "node", "drain", "--dry-run", "w1", "w2")
	if want := "app default/web would be left with 0 of"; both.code != 1 || !strings.Contains(both.out, want) {
		t.Errorf("dry run for both nodes: got %+v, want exit code 1 and %q", both, want)
	}

	refused(t, "no node is labelled zone=x", "node", "drain", "--dry-run", "--label", "zone=x")
	unanswered(t, "need --dry-run", "node", "drain", "w1", "w2")
	omits(t, "drain", "get", "nodes")

	ok(t, "node", "cordon", "w2") // so that the drain cannot end
	ok(t, "node", "drain", "w1", "--no-wait")
	eventuallyPrints(t, []string{"ready,drain"}, "get", "node", "w1")
	eventuallyPrints(t, []string{"draining"}, "describe", "node", "w1")

	if r := clusterd("", "node", "uncordon", "w1"); !strings.Contains(r.err, "clusterd node undrain w1") {
		t.Errorf("uncordon during a drain: got %+v, want the command that ends it", r)
	}

	ok(t, "node", "undrain", "w1")
	ok(t, "node", "uncordon", "w2")
	omits(t, "drain", "get", "node", "w1")

	refused(t, "nope", "node", "drain", "nope")
}

func testLabelAndTaint(t *testing.T) {
	prints(t, "disk=ssd", "node", "label", "w1", "disk=ssd", "tmp=x")
	omits(t, "disk", "node", "label", "w1", "tmp-", "disk-")

	prints(t, "dedicated=shop:no_schedule", "node", "taint", "w1", "dedicated=shop:no_schedule")
	prints(t, "TAINTS", "get", "nodes", "-o", "wide")
	prints(t, "dedicated=shop:no_schedule", "get", "nodes", "-o", "wide")

	refused(t, "no_execute", "node", "taint", "w1", "dedicated=shop:never")
	unanswered(t, "use dedicated=shop:no_schedule", "node", "taint", "w1", "dedicated=shop")

	if out := ok(t, "node", "taint", "w1", "dedicated-"); out != "node/w1 has no taints\n" {
		t.Errorf("removing the last taint: got %q, want that node/w1 has no taints", out)
	}
}

// testRebalance checks that rebalance makes the moves that --dry-run prints, and that no move
// is left afterwards.
func testRebalance(t *testing.T) {
	podNames(t) // the replacements of the cancelled drain are gone

	plan := ok(t, "rebalance", "--dry-run")
	if out := ok(t, "rebalance", "-n", "default"); !strings.HasPrefix(out, plan) {
		t.Errorf("planned\n%s\ngot\n%s", plan, out)
	}

	eventuallyBegins(t, "Nothing to move: the fullest node has ", "rebalance", "--dry-run")
}

func TestCommandsNameAMissingCapability(t *testing.T) {
	lacks := map[string]api.MissingCapabilities{"w1": {api.CapabilityLease: "it has its own kernel"}}

	c := testcluster.Start(t, testcluster.Config{Nodes: 1, Lacks: lacks})
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_NAMESPACE", "")

	const (
		runtime = "simulated (fake 1.0)"
		refusal = "1 node lacks the capability lease (required by stateful)"
		db      = `{"kind":"App","meta":{"name":"db","namespace":"default"},"spec":{"image":"db:1","stateful":{}}}`
	)

	eventuallyPrints(t, []string{"ready", runtime, "lease"}, "get", "nodes", "-o", "wide")
	eventuallyPrints(t, []string{runtime, "lease (required by stateful): it has its own kernel"}, "describe", "node/w1")

	var app api.App
	if err := json.Unmarshal([]byte(db), &app); err != nil {
		t.Fatal(err)
	}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), &app); err != nil {
		t.Fatal(err)
	}

	eventuallyReturns(t, "the capability and the way out", []string{"why", "app/db"}, func(r result) bool {
		return strings.Contains(r.out, refusal) && strings.Contains(r.out, "or remove stateful")
	})
}

func testWhy(t *testing.T) {
	eventuallyBegins(t, "app/default/web is healthy: ", "why", "app/web")
	eventuallyBegins(t, "job/default/report is waiting: ", "why", "job/report")

	refused(t, "nope", "why", "pod/nope")
	unanswered(t, "clusterd describe node w1", "why", "node/w1")
}
