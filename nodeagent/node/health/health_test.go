//go:build linux

package health

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
)

// Each problem of a machine is found by exactly one check, and the message has a fix.
func TestNodeChecks(t *testing.T) {
	broken := errors.New("broken on purpose")
	disk := func(change func(*unix.Statfs_t)) func(*Parts) {
		return func(p *Parts) {
			p.Disk = func(string) (unix.Statfs_t, error) {
				st := unix.Statfs_t{Bsize: 4096, Blocks: 1 << 20, Bavail: 1 << 19, Files: 1 << 20, Ffree: 1 << 19}
				change(&st)

				return st, nil
			}
		}
	}

	faults := map[string]struct {
		reason api.Reason
		fault  func(*Parts)
		fix    string // part of the message
	}{
		"runtime unavailable": {
			api.ReasonRuntimeUnavailable,
			func(p *Parts) {
				p.ListContainers = func(context.Context) error { return broken }
				p.VerifyRuntime = p.ListContainers // it needs the runtime, too
			},
			"",
		},
		"runtime incompatible": {
			api.ReasonRuntimeIncompatible,
			func(p *Parts) { p.VerifyRuntime = func(context.Context) error { return broken } },
			"",
		},
		"runc outdated": {
			api.ReasonRuntimeIncompatible,
			func(p *Parts) { p.VerifyRunc = func(context.Context) error { return broken } },
			"",
		},
		"disk full": {
			api.ReasonDiskFull,
			disk(func(st *unix.Statfs_t) { st.Bavail = 10 }),
			"(logs): delete files",
		},
		"inodes exhausted": {
			api.ReasonDiskFull,
			disk(func(st *unix.Statfs_t) { st.Ffree = 3 }),
			"df -i",
		},
		"disk unwritable": {
			api.ReasonDiskUnwritable,
			func(p *Parts) { p.OtherDirs = []string{"/proc"} },
			"dmesg",
		},
		"cgroups missing": {
			api.ReasonRuntimeIncompatible,
			func(p *Parts) { p.Cgroups = t.TempDir() },
			"mount",
		},
		"tunnel failing": {
			api.ReasonNetworkUnavailable,
			func(p *Parts) { p.Tunnels = func() error { return broken } },
			"vxlan",
		},
		"service rules failing": {
			api.ReasonNetworkUnavailable,
			func(p *Parts) { p.ServiceRules = func() error { return broken } },
			"nft",
		},
		"DNS unavailable": {
			api.ReasonNetworkUnavailable,
			func(p *Parts) { p.Lookup = NewLookup(testkit.FreeAddress(t)) },
			"port 53",
		},
		"firewall blocking": {api.ReasonFirewallBlocking, func(p *Parts) {
			p.FindBlocked = func(context.Context) ([]network.Traffic, error) {
				return []network.Traffic{network.TrafficDNS}, broken
			}
		}, "ufw allow"},
		"connection table full": {api.ReasonConnectionTableFull, func(p *Parts) {
			p.IsTableFull = func() bool { return true }
			p.FindBlocked = func(context.Context) ([]network.Traffic, error) {
				return []network.Traffic{network.TrafficDNS}, nil
			}
		}, "nf_conntrack_max"},
		"clock skew": {api.ReasonClockSkew, func(p *Parts) {
			p.ServerTime = func(context.Context) (time.Time, error) { return time.Now().Add(-time.Hour), nil }
		}, "time synchronization"},
	}

	isTested := map[api.Reason]bool{}
	for _, f := range faults {
		isTested[f.reason] = true
	}

	for _, check := range NewChecks(healthyParts(t)) {
		if !isTested[check.Reason] {
			t.Errorf("no fault is tested for %s", check.Reason)
		}

		if err := check.Run(t.Context()); err != nil {
			t.Errorf("a healthy machine: %s: %v", check.Reason, err)
		}
	}

	for name, f := range faults {
		t.Run(name, func(t *testing.T) {
			parts := healthyParts(t)
			f.fault(&parts)

			for _, check := range NewChecks(parts) {
				err := check.Run(t.Context())

				isProblem := err != nil && !errors.Is(err, agent.ErrInconclusive)
				if wantProblem := check.Reason == f.reason; isProblem != wantProblem {
					t.Errorf("check %s = %v, want a problem: %t", check.Reason, err, wantProblem)
				}

				if isProblem && !strings.Contains(err.Error(), f.fix) {
					t.Errorf("message = %q, want %q in it", err, f.fix)
				}
			}
		})
	}
}

func TestResolverWithoutServicesPointsToTheServers(t *testing.T) {
	parts := Parts{
		Lookup:        func(context.Context, string) error { return &net.DNSError{IsTemporary: true} },
		KnowsServices: func() bool { return false },
	}
	if err := parts.checkDNS(t.Context()); err == nil || !strings.Contains(err.Error(), "servers run") {
		t.Errorf("got %v, want advice about the servers", err)
	}
}

func TestProbesWithoutResultAreInconclusive(t *testing.T) {
	parts := Parts{FindBlocked: func(context.Context) ([]network.Traffic, error) { return nil, unix.EMFILE }}
	if err := parts.checkFirewalls(t.Context()); !errors.Is(err, agent.ErrInconclusive) {
		t.Errorf("got %v, want %v", err, agent.ErrInconclusive)
	}
}

func TestFullTableThatDropsNothingIsNoProblem(t *testing.T) {
	parts := healthyParts(t)
	parts.IsTableFull = func() bool { return true }

	if err := parts.checkTable(t.Context()); err != nil {
		t.Errorf("got %v, want no problem", err)
	}
}

func TestRuntimeThatHangsIsNotIncompatible(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := func(ctx context.Context) error { return wait.Sleep(ctx, time.Hour) }
		parts := Parts{ListContainers: hang, VerifyRuntime: hang}

		if err := parts.checkCompatibility(t.Context()); !errors.Is(err, agent.ErrInconclusive) {
			t.Errorf("got %v, want %v", err, agent.ErrInconclusive)
		}
	})
}

// healthyParts returns the parts of a machine without problems.
func healthyParts(t *testing.T) Parts {
	cgroups := t.TempDir()
	if err := os.WriteFile(filepath.Join(cgroups, "cgroup.procs"), nil, 0o644); err != nil {
		t.Fatal(err)
	}

	fine := func(context.Context) error { return nil }

	return Parts{
		DataDir:           t.TempDir(),
		OtherDirs:         []string{"/missing"},
		Cgroups:           cgroups,
		DescribeDiskUse:   func(context.Context) string { return "logs" },
		ListContainers:    fine,
		VerifyRuntime:     fine,
		VerifyRunc:        fine,
		FindRuntimeDamage: func() error { return nil },
		Disk: func(string) (unix.Statfs_t, error) {
			return unix.Statfs_t{Bsize: 4096, Blocks: 1 << 20, Bavail: 1 << 19, Files: 1 << 20, Ffree: 1 << 19}, nil
		},
		FindBlocked:      func(context.Context) ([]network.Traffic, error) { return nil, nil },
		ExplainBlocked:   func([]network.Traffic) string { return "ufw allow" },
		IsTableFull:      func() bool { return false },
		ExplainFullTable: func() string { return "raise nf_conntrack_max" },
		Tunnels:          func() error { return nil },
		ServiceRules:     func() error { return nil },
		Lookup:           func(context.Context, string) error { return &net.DNSError{IsNotFound: true} },
		KnowsServices:    func() bool { return true },
		ServerTime:       func(context.Context) (time.Time, error) { return time.Now(), nil },
	}
}

func TestDamageIsFoundWhileRequestBlocks(t *testing.T) {
	damaged := errors.New("damaged")

	for name, test := range map[string]struct {
		answersAfter time.Duration
		damage       error
		want         error
		wantAfter    time.Duration
	}{
		"slow":    {answersAfter: 7 * time.Second, wantAfter: 7 * time.Second},
		"damaged": {answersAfter: time.Hour, damage: damaged, want: damaged, wantAfter: damageInterval},
		"silent":  {answersAfter: time.Hour, want: context.DeadlineExceeded, wantAfter: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				began := time.Now()
				ask := func(ctx context.Context) error { return wait.Sleep(ctx, test.answersAfter) }

				got := AskRuntime(ctx, func() error { return test.damage }, ask)
				if after := time.Since(began); !errors.Is(got, test.want) || after != test.wantAfter {
					t.Errorf("got %v after %s, want %v after %s", got, after, test.want, test.wantAfter)
				}
			})
		})
	}
}
