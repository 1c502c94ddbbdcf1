package arch

import (
	"bufio"
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/clusterd/terraform-provider-clusterd/"

// rule lists what a package and all packages below it may import: packages of this module,
// and prefixes of other modules. The rule with the longest matching path applies.
type rule struct{ ours, foreign string }

// Libraries that many packages use.
const (
	log  = "github.com/hashicorp/go-hclog"
	cli  = "github.com/spf13/cobra"
	term = "golang.org/x/term"
	sys  = "golang.org/x/sys"
)

var rules = map[string]rule{
	"internal/api":        {"internal/clone internal/cron internal/quantity", ""},
	"internal/api/diff":   {"internal/api", ""},
	"internal/api/origin": {"internal/api", ""},
	"internal/atomicfile": {"", ""},
	"internal/wait":       {"", "github.com/cenkalti/backoff"},
	"internal/netpolicy":  {"internal/api", ""},
	"internal/explain":    {"internal/api internal/netpolicy", ""},
	"internal/hclprint":   {"internal/api", "github.com/hashicorp/hcl"},
	"internal/cron":       {"", "github.com/robfig/cron"},
	"internal/wire":       {"", "github.com/go-json-experiment/json"},
	"internal/client":     {"internal/api internal/wire", ""},
	"internal/reconcile":  {"internal/api internal/client", log},
	"internal/gossip":     {"", log + " github.com/hashicorp/memberlist"},
	"internal/pki":        {"", ""},
	"internal/tunnel":     {"", log + " github.com/hashicorp/yamux golang.org/x/sys/unix"},
	"internal/registry": {
		"",
		"github.com/containerd github.com/distribution/reference github.com/pelletier/go-toml",
	},
	"internal/daemon":           {"", log + " github.com/prometheus"},
	"internal/settings":         {"", cli + " github.com/spf13/pflag github.com/hashicorp/hcl"},
	"internal/test/testcluster": {"internal clusterd nodeagent", log},
	"internal/test/historytest": {"internal/api internal/client", "github.com/anishathalye/porcupine"},
	"internal/test/sim":         {"internal/api internal/client internal/pki internal/reconcile", log},
	"internal/test/machinetest": {"internal/api", ""},
	"internal/test/golden":      {"", "golang.org/x/tools/txtar"},
	"internal/test/arch":        {"", ""},
	"internal/test/etcdtest":    {"", "go.etcd.io/etcd go.uber.org/zap"},
	"internal/test/acmetest":    {"", "github.com/letsencrypt/pebble github.com/miekg/dns"},
	"internal/test/guidetest":   {"", cli},
	"internal/test/testbuild":   {"", ""},
	"internal/test/vmtest":      {"internal/api internal/client internal/test/guidetest", ""},
	"internal/linux/mounts":     {"", sys + " github.com/moby/sys/mountinfo"},
	"internal/test/testkit":     {"", sys + " go.uber.org/goleak github.com/vishvananda/netlink"},

	"clusterd":         {"clusterd/command", ""},
	"clusterd/command": {"internal clusterd/command/internal clusterd/dev", log + " " + cli},
	"clusterd/command/internal": {
		"internal clusterd/command/internal/cli clusterd/command/internal/output",
		cli,
	},
	"clusterd/command/internal/admin": {
		"internal clusterd/command/internal/cli clusterd/command/internal/output clusterd/server",
		cli,
	},
	"clusterd/command/internal/stream": {
		"internal clusterd/command/internal/cli clusterd/command/internal/output clusterd/console",
		log + " " + cli + " " + term,
	},
	"clusterd/console": {
		"internal/api internal/client internal/hclprint internal/tunnel",
		log + " github.com/gorilla/websocket github.com/hashicorp/hcl github.com/zclconf/go-cty",
	},
	"clusterd/server": {
		"internal/api internal/client internal/daemon internal/gossip internal/pki internal/reconcile internal/registry internal/tunnel clusterd/apiserver clusterd/keys clusterd/controller clusterd/scheduler",
		log + " github.com/prometheus gopkg.in/natefinch/lumberjack.v2",
	},
	"clusterd/apiserver": {
		"internal/api internal/client internal/explain internal/pki internal/wire clusterd/apiserver clusterd/keys clusterd/routecert",
		log + " github.com/danielgtaylor/huma github.com/google/btree golang.org/x/sync",
	},
	"clusterd/keys":                          {"internal/pki", ""},
	"clusterd/apiserver/internal/strictjson": {"internal/api internal/wire", "github.com/go-json-experiment/json"},
	"clusterd/apiserver/internal/store": {
		"clusterd/apiserver/internal/store",
		log + " go.etcd.io/etcd go.uber.org/zap google.golang.org/grpc",
	},
	"clusterd/controller": {
		"internal/api internal/client internal/explain internal/reconcile clusterd/controller",
		log,
	},
	"clusterd/controller/route": {
		"internal/api internal/client internal/explain internal/reconcile clusterd/controller/internal clusterd/routecert",
		log + " github.com/mholt/acmez",
	},
	"clusterd/routecert":         {"internal/api", ""},
	"clusterd/controller/health": {"internal/api", ""},
	"clusterd/controller/access": {
		"internal/api internal/client internal/netpolicy internal/reconcile clusterd/controller/internal",
		log,
	},
	"clusterd/controller/internal/plantest": {"internal/api internal/test/golden clusterd/controller/internal", ""},
	"clusterd/scheduler": {
		"internal/api internal/client internal/reconcile clusterd/scheduler/internal",
		log + " github.com/google/btree",
	},
	"clusterd/scheduler/internal": {"internal/api", ""},
	"clusterd/dev": {
		"internal/api internal/client internal/daemon internal/linux/mounts internal/pki clusterd/dev",
		log + " github.com/vishvananda " + sys,
	},

	"nodeagent": {"nodeagent/supervisor", ""},
	"nodeagent/supervisor": {
		"nodeagent internal",
		log + " " + cli + " " + sys + " golang.org/x/sync github.com/prometheus",
	},
	"nodeagent/agent": {"internal nodeagent", log},
	"nodeagent/node/metrics": {
		"internal/api internal/netpolicy nodeagent/pod nodeagent/runtime nodeagent/volume",
		"github.com/prometheus",
	},
	"nodeagent/pod": {
		"internal/api internal/pki nodeagent/pod/content nodeagent/pod nodeagent/runtime",
		log,
	},
	"nodeagent/pod/plan":    {"internal/api nodeagent/runtime", ""},
	"nodeagent/pod/probe":   {"", "google.golang.org/grpc github.com/prometheus/procfs"},
	"nodeagent/pod/content": {"internal/api internal/pki", ""},
	"nodeagent/statefile":   {"internal/pki", log},
	"nodeagent/mirror":      {"internal/api internal/client nodeagent/statefile", log},
	"nodeagent/network/nft": {
		"",
		"github.com/vishvananda github.com/google/nftables github.com/mdlayher " + sys,
	},
	"nodeagent/network/access": {
		"internal/api internal/netpolicy nodeagent/mirror nodeagent/network/nft nodeagent/statefile",
		log + " github.com/vishvananda github.com/google/nftables " + sys,
	},
	"nodeagent/runtime": {"nodeagent/runtime", log + " " + sys},
	"nodeagent/runtime/containerd": {
		"internal/linux/mounts internal/registry nodeagent/runtime",
		log + " github.com/containerd github.com/opencontainers github.com/distribution/reference " + sys,
	},
	"nodeagent/network": {
		"internal/api internal/pki nodeagent/network nodeagent/network/nft nodeagent/statefile",
		log + " golang.zx2c4.com/wireguard github.com/vishvananda github.com/google/nftables github.com/mdlayher " +
			sys,
	},
	"nodeagent/network/proxy": {
		"internal/api internal/client nodeagent/network/nft nodeagent/network/proxy nodeagent/statefile",
		log + " github.com/vishvananda github.com/google/nftables github.com/mdlayher " + sys,
	},
	"nodeagent/network/announce": {
		"internal/api internal/client nodeagent/network/nft nodeagent/statefile",
		log + " github.com/vishvananda github.com/google/nftables " + sys,
	},
	"nodeagent/network/dns": {"internal/api nodeagent/network/dns", log + " github.com/miekg/dns " + sys},
	"nodeagent/volume":      {"internal/api internal/linux/mounts nodeagent/volume", log + " " + sys},
	"nodeagent/edge": {
		"internal/api internal/netpolicy internal/quantity nodeagent/edge/internal",
		log +
			" github.com/prometheus github.com/quic-go/quic-go github.com/pires/go-proxyproto golang.org/x/net/http/httpguts golang.org/x/sync " +
			sys,
	},
	"nodeagent/edge/internal": {"nodeagent/edge/internal/limit", sys},
	"nodeagent/runtime/image": {"internal/api nodeagent/runtime nodeagent/statefile", log},
	"nodeagent/edge/process": {
		"internal/api internal/client internal/daemon internal/netpolicy nodeagent/edge nodeagent/mirror nodeagent/runtime nodeagent/statefile",
		log + " github.com/prometheus " + sys,
	},
	"nodeagent/hollow":        {"internal nodeagent", log},
	"nodeagent/clusterd-init": {"", sys},
	"nodeagent/clusterd-shim": {"nodeagent/runtime", "github.com/containerd github.com/opencontainers " + sys},

	"provider": {
		"internal/api internal/quantity internal/client internal/explain internal/pki provider/internal",
		"github.com/hashicorp/terraform-plugin golang.org/x/sync",
	},
	"provider/internal/hcl":                {"internal/api internal/quantity", "github.com/hashicorp/terraform-plugin"},
	"provider/internal/planned":            {"internal/api", ""},
	"provider/terraform-provider-clusterd": {"provider internal/daemon", "github.com/hashicorp/terraform-plugin"},
	"packaging":                            {"", ""},
	"examples":                             {"", "github.com/google/go-containerregistry"},
}

// pkg contains the fields of `go list -json` that the tests use.
type pkg struct {
	ImportPath string
	Dir        string
	Imports    []string
	GoFiles    []string
}

// packages returns all packages of the module.
func packages(t *testing.T) []pkg {
	t.Helper()
	cmd := exec.Command("go", "list", "-e", "-json=ImportPath,Dir,Imports,GoFiles", "./...")
	cmd.Dir = root(t)

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}

	var all []pkg
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var p pkg
		if err := d.Decode(&p); err != nil {
			t.Fatal(err)
		}

		all = append(all, p)
	}

	return all
}

// root returns the directory of the module.
func root(t *testing.T) string {
	t.Helper()

	out, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatal(err)
	}

	return filepath.Dir(strings.TrimSpace(string(out)))
}

// TestImports checks the imports of all packages against the rules.
func TestImports(t *testing.T) {
	for _, p := range packages(t) {
		path := strings.TrimPrefix(p.ImportPath, module)
		r, ok := ruleOf(path)
		if !ok {
			t.Errorf("there is no rule for %s: add one", path)
			continue
		}

		for _, imp := range p.Imports {
			ours, isOurs := strings.CutPrefix(imp, module)
			foreign := !isOurs && strings.Contains(strings.SplitN(imp, "/", 2)[0], ".")
			if isOurs && !isListed(ours, r.ours) || foreign && !isListed(imp, r.foreign) {
				t.Errorf("%s must not import %s", path, strings.TrimPrefix(imp, module))
			}

			if isOurs && isForTests(ours) && !isForTests(path) {
				t.Errorf("%s must not import %s, which is only for tests", path, ours)
			}
		}
	}
}

// isForTests reports whether only tests may import the package.
func isForTests(path string) bool {
	return path == "internal/test/testcluster" || strings.HasSuffix(path, "test")
}

// TestOnlyStoreImportsEtcd checks that no program depends on etcd, except for the store of
// the API server.
func TestOnlyStoreImportsEtcd(t *testing.T) {
	for _, p := range packages(t) {
		for _, imp := range p.Imports {
			if strings.HasPrefix(imp, "go.etcd.io/") &&
				!strings.Contains(p.ImportPath, "clusterd/apiserver/internal/store") && !isForTests(p.ImportPath) {
				t.Errorf("%s imports %s", p.ImportPath, imp)
			}
		}
	}
}

// ruleOf returns the rule for a package.
func ruleOf(path string) (r rule, ok bool) {
	best := ""
	for at, candidate := range rules {
		if (path == at || strings.HasPrefix(path, at+"/")) && len(at) > len(best) {
			best = at
			r = candidate
			ok = true
		}
	}

	return r, ok
}

// isListed reports whether a path is in the list allowed, which is separated by spaces.
func isListed(path, allowed string) bool {
	for a := range strings.FieldsSeq(allowed) {
		if path == a || strings.HasPrefix(path, a+"/") ||
			!strings.HasPrefix(a, "internal") && strings.HasPrefix(path, a) {
			return true
		}
	}

	return false
}

// TestPackageComments checks that every package has a comment that describes it.
func TestPackageComments(t *testing.T) {
	for _, p := range packages(t) {
		doc := ""
		for _, name := range p.GoFiles {
			f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil,
				parser.ParseComments|parser.PackageClauseOnly)
			if err != nil {
				t.Fatal(err)
			}

			doc += f.Doc.Text()
		}

		if len(p.GoFiles) > 0 && len(doc) < 40 {
			t.Errorf("%s has no package comment, or a very short one", p.ImportPath)
		}
	}
}

// unfinished matches marks of unfinished work.
var unfinished = regexp.MustCompile(`\b(TODO|FIXME|XXX|HACK)\b`)

// TestNoLeftovers checks that there are no marks of unfinished work and no init functions.
func TestNoLeftovers(t *testing.T) {
	for _, p := range packages(t) {
		if strings.HasSuffix(p.ImportPath, "internal/test/arch") {
			continue
		}

		for _, name := range p.GoFiles {
			path := filepath.Join(p.Dir, name)

			b, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}

			lines := 0
			for s := bufio.NewScanner(bytes.NewReader(b)); s.Scan(); {
				lines++
				if unfinished.Match(s.Bytes()) {
					t.Errorf("%s:%d: %s", path, lines, s.Text())
				}
			}

			f, err := parser.ParseFile(token.NewFileSet(), path, b, 0)
			if err != nil {
				t.Fatal(err)
			}

			for _, d := range f.Decls {
				if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv == nil && fn.Name.Name == "init" {
					t.Errorf("%s has an init function", path)
				}
			}
		}
	}
}

// TestDependenciesHaveReasons checks that CONTRIBUTING.md gives a reason for each direct
// dependency, and lists no others.
func TestDependenciesHaveReasons(t *testing.T) {
	dir := root(t)

	mod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}

	reasons, err := os.ReadFile(filepath.Join(dir, "CONTRIBUTING.md"))
	if err != nil {
		t.Fatal(err)
	}

	direct := map[string]bool{}
	for line := range strings.Lines(string(mod)) {
		if f := strings.Fields(line); len(f) == 2 && strings.Contains(f[0], "/") && strings.HasPrefix(f[1], "v") {
			direct[f[0]] = true
		}
	}

	_, table, _ := strings.Cut(string(reasons), "| module | why |")
	for _, m := range regexp.MustCompile("`([a-z]+[.][^`]+)`").FindAllStringSubmatch(table, -1) {
		if !direct[m[1]] {
			t.Errorf("CONTRIBUTING.md gives a reason for %s, which is not a direct dependency", m[1])
		}

		delete(direct, m[1])
	}

	for path := range direct {
		t.Errorf("CONTRIBUTING.md gives no reason for %s", path)
	}
}

// TestMachineTestsHaveOwnMounts checks that tests with real mounts and containers use
// testkit.Isolate, which gives them the mounts of a machine with systemd, and protects those of
// this machine.
func TestMachineTestsHaveOwnMounts(t *testing.T) {
	for _, p := range packages(t) {
		machine, err := filepath.Glob(filepath.Join(p.Dir, "*_machine_test.go"))
		if err != nil {
			t.Fatal(err)
		}

		if len(machine) == 0 && !strings.HasSuffix(p.ImportPath, "internal/test/machinetest") {
			continue
		}

		tests, err := filepath.Glob(filepath.Join(p.Dir, "*_test.go"))
		if err != nil {
			t.Fatal(err)
		}

		enters := slices.ContainsFunc(tests, func(path string) bool {
			b, err := os.ReadFile(path)
			return err == nil && bytes.Contains(b, []byte("testkit.Isolate()"))
		})
		if !enters {
			t.Errorf("%s has machine tests, so TestMain must call testkit.Isolate first", p.ImportPath)
		}
	}
}
