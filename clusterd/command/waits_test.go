package command

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// calls has the arguments of a call of each command that uses a cluster. For commands
// that do not wait for a cluster, local has the reason.
var calls = map[string]struct {
	args  []string
	local string
}{
	"get":                    {args: []string{"pods"}},
	"describe":               {args: []string{"app/web"}},
	"why":                    {args: []string{"app/web"}},
	"ui":                     {args: []string{"--no-browser"}},
	"logs":                   {args: []string{"-f", "app/web"}},
	"export hcl":             {},
	"debug":                  {},
	"changes":                {},
	"login":                  {},
	"logout":                 {local: "it needs a named cluster, and then waits like login"},
	"cluster list":           {local: "files"},
	"cluster use":            {local: "files"},
	"cluster forget":         {local: "files"},
	"pause":                  {args: []string{"default"}},
	"resume":                 {args: []string{"default"}},
	"status":                 {},
	"rollback":               {args: []string{"app/web"}},
	"node list":              {},
	"volume list":            {},
	"token list":             {},
	"role list":              {},
	"job list":               {},
	"route list":             {},
	"secret list":            {},
	"whoami":                 {},
	"events":                 {args: []string{"-f"}},
	"top pods":               {},
	"top nodes":              {},
	"top apps":               {},
	"top namespaces":         {},
	"run":                    {args: []string{"nginx:1.0"}},
	"exec":                   {args: []string{"pod/web", "--", "true"}},
	"cp":                     {args: []string{"pod/web:/etc/hosts", "/tmp"}},
	"port-forward":           {args: []string{"pod/web", "0:80"}},
	"delete":                 {args: []string{"app/web"}},
	"undelete":               {args: []string{"namespace/web"}},
	"unprotect":              {args: []string{"app/web"}},
	"image list":             {},
	"image load":             {args: []string{"testdata/image.tar"}},
	"image rm":               {args: []string{"nginx:1.0"}},
	"job cancel":             {args: []string{"web"}},
	"job run":                {args: []string{"web"}},
	"node cordon":            {args: []string{"w1"}},
	"node uncordon":          {args: []string{"w1"}},
	"node drain":             {args: []string{"w1"}},
	"node reboot":            {args: []string{"w1"}},
	"node undrain":           {args: []string{"w1"}},
	"node label":             {args: []string{"w1", "zone=a"}},
	"node taint":             {args: []string{"w1", "a=b:no_schedule"}},
	"volume accept-empty":    {args: []string{"data"}},
	"volume adopt":           {args: []string{"data"}},
	"volume backup":          {args: []string{"data"}},
	"volume backups":         {args: []string{"data"}},
	"volume refresh":         {args: []string{"data"}},
	"volume delete-replaced": {args: []string{"data"}},
	"volume restore":         {args: []string{"data"}},
	"volume test-restore":    {args: []string{"data"}},
	"volume delete-orphan":   {args: []string{"w1", "k3vq7hz2m5xw4ty6rb2nd7fjca"}},
	"volume move":            {args: []string{"data"}},
	"volume keep":            {args: []string{"data"}},
	"node confirm-off":       {args: []string{"w1"}},
	"route ca":               {},
	"route reissue":          {args: []string{"shop"}},
	"route retry":            {args: []string{"shop"}},
	"rebalance":              {},
	"rollout status":         {args: []string{"app/web"}},
	"rollout history":        {args: []string{"app/web"}},
	"rollout undo":           {args: []string{"app/web"}},
	"rollout abort":          {args: []string{"app/web"}},
	"rollout promote":        {args: []string{"app/web"}},
	"scale":                  {args: []string{"app/web", "2"}},
	"secret set":             {args: []string{"db", "url=@waits_test.go"}},
	"set image":              {args: []string{"app/web", "nginx:2"}},
	"restart":                {args: []string{"app/web"}},
	"identity publish":       {args: []string{"/tmp"}},
	"keys show":              {},
	"keys rotate":            {args: []string{"gossip"}},
	"role set":               {args: []string{"r", "--rule", "read apps in default"}},
	"token create":           {args: []string{"--role", "reader"}},
	"version":                {},
	"activate":               {},
	"snapshot save":          {args: []string{"-", "--passphrase-file", "waits_test.go"}}, // any text will do
	"import compose":         {local: "files"},
	"import kubernetes":      {local: "files"},
	"snapshot list":          {local: "files"},
	"snapshot restore":       {local: "files"},
	"snapshot inspect":       {local: "files"},
	"server":                 {local: "it is the server"},
	"upgrade":                {args: []string{"1.0.0"}},
	"maintain":               {local: "it works on its own machine"},
	"install":                {local: "it needs ssh, and names each step"},
	"recover":                {local: "files"},
	"dev up":                 {local: "it names each machine that it waits for"},
	"dev down":               {local: "processes and files"},
	"dev status":             {local: "it asks for 3 seconds"},
	"dev env":                {local: "files"},
	"dev simulate":           {local: "it is the server"},
	"dev link":               {local: "network devices"},
	"dev node stop":          {local: "processes"},
	"dev node start":         {local: "it names the machine that it waits for"},
	"dev server stop":        {local: "processes"},
	"dev server start":       {local: "it names the machine that it waits for"},
}

// forEachCommand calls do with each command that has no subcommands, and its path.
func forEachCommand(cmd *cobra.Command, words string, do func(*cobra.Command, string)) {
	for _, sub := range cmd.Commands() {
		if sub.Name() == "help" || sub.Name() == "completion" {
			continue
		}

		path := strings.TrimSpace(words + " " + sub.Name())
		if !sub.HasSubCommands() {
			do(sub, path)
		}

		forEachCommand(sub, path, do)
	}
}

// pipes is an in-memory network with one server, for tests with virtual time.
type pipes struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func newPipes() *pipes { return &pipes{conns: make(chan net.Conn), done: make(chan struct{})} }

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.done) })
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 7443} }

func (p *pipes) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	here, there := net.Pipe()
	select {
	case p.conns <- there:
		return here, nil
	case <-p.done:
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// syncBuffer is a buffer that can be read while a command writes to it.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (o *syncBuffer) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	return o.b.Write(b)
}

func (o *syncBuffer) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()

	return o.b.String()
}

// runFor runs a command for some time. It returns the output to stderr, followed by "ended"
// and the error if the command has ended by then.
func runFor(
	t *testing.T, dial func(context.Context, string, string) (net.Conn, error), duration time.Duration, args []string,
) string {
	ctx, cancel := context.WithCancel(t.Context())
	var errOut syncBuffer
	env := cli.New(strings.NewReader(""), io.Discard, &errOut)
	env.Cluster.Dial = dial
	done := make(chan error, 1)
	go func() { done <- execute(ctx, env, args) }()
	time.Sleep(duration)
	synctest.Wait()

	printed := errOut.String()
	select {
	case err := <-done:
		if err != nil {
			printed += "ended: " + cli.Message(err)
		} else {
			printed += "ended"
		}

		cancel()
	default:
		cancel()
		_ = <-done // the error of the cancellation
	}

	return printed
}

// TestCommandsReportOutages runs each command while the servers are down, hang or have no
// leader. Within seconds, it must end with an error or report what it waits for.
func TestCommandsReportOutages(t *testing.T) {
	ca := localServer(t, nil)
	t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
	t.Setenv("CLUSTERD_CACERT", ca)
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	t.Setenv("CLUSTERD_NAMESPACE", "")
	t.Setenv("CLUSTERD_DEV", "")
	known := map[string]bool{}
	forEachCommand(newTestRoot(), "", func(_ *cobra.Command, path string) {
		known[path] = true
		call, ok := calls[path]
		if !ok {
			t.Errorf("clusterd %s: add a row to calls, so that its waits are tested", path)
		}

		if !ok || call.local != "" {
			return
		}

		args := append(strings.Fields(path), call.args...)
		for name, cause := range map[string]struct {
			serve func(w http.ResponseWriter, r *http.Request)
			want  string
		}{
			"no server": {nil, "cannot reach"},
			"a server that never answers": {
				func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
				"https://127.0.0.1:7443",
			},
			"no leader": {func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusServiceUnavailable)
				_ = json.NewEncoder(w).Encode(&api.Error{
					Code:    api.Unready,
					Title:   "Not ready",
					Message: "there is no leader",
				})
			}, "there is no leader"},
		} {
			t.Run(path+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					network := newPipes()
					if cause.serve == nil {
						network.Close()
					} else {
						s := &httptest.Server{
							Listener:    network,
							Config:      &http.Server{Handler: http.HandlerFunc(cause.serve)},
							EnableHTTP2: true,
						}

						s.StartTLS()
						defer s.Close()
					}

					if printed := runFor(t, network.dial, 4*time.Second, args); !strings.Contains(printed, cause.want) {
						t.Errorf("clusterd %s printed %q, want %q", strings.Join(args, " "), printed, cause.want)
					}
				})
			})
		}
	})

	for path := range calls {
		if !known[path] {
			t.Errorf("calls has a row for %q, which is not a command", path)
		}
	}
}

// localServer returns the certificate of the servers that httptest starts.
func localServer(t *testing.T, h http.Handler) string {
	s := httptest.NewTLSServer(h)
	defer s.Close()

	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}
