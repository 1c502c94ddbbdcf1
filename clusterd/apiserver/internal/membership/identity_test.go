package membership_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	nodemembership "github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
)

// runNode calls f with the only node of a cluster, which runs one pod. See deploy for onIsolation.
func runNode(t *testing.T, onIsolation string, f func(c *cluster, m *machine)) {
	t.Parallel()

	runCluster(t, func(c *cluster) {
		m := c.addNode("edge-7")
		c.deploy(1, onIsolation)
		f(c, m)
	})
}

// listRefusals returns the messages of the events about refused machines.
func (m *machine) listRefusals() (messages []string) {
	m.pass(2 * time.Second) // until events are written

	ref := api.EventsOf(api.Nodes.Ref("", m.node))

	ring, err := client.Of(m.leader.Load().admin, api.EventRings).Get(m.t.Context(), ref.Namespace, ref.Name)
	if api.Is(err, api.NotFound) {
		return nil
	}

	for _, event := range must(ring, err).Spec.Entries {
		if event.Reason == api.ReasonRefused {
			messages = append(messages, event.Message)
		}
	}

	return messages
}

// requireReturn waits until the machine is its node again and runs the ordinal, without a refusal.
func (m *machine) requireReturn() {
	m.t.Helper()
	m.pass(step)
	m.waitFor(m.String()+" is connected", 3*time.Minute, m.isHolder)
	m.waitForOrdinals(1)

	if refusals := m.listRefusals(); len(refusals) > 0 {
		m.t.Errorf("got the events %q, want none", refusals)
	}
}

// requireRefusal waits until a machine is refused, and checks that an event names it and the holder.
func (m *machine) requireRefusal(holder *machine) {
	m.t.Helper()
	m.waitFor(m.String()+" is refused", 2*time.Minute, m.isRefused.Load)
	m.waitFor(holder.String()+" is connected", time.Minute, holder.isHolder)
	m.waitForOrdinals(1)

	namesBoth := func(message string) bool {
		return strings.Contains(message, m.self.String()) && strings.Contains(message, holder.self.String())
	}

	if refusals := m.listRefusals(); !slices.ContainsFunc(refusals, namesBoth) {
		m.t.Errorf("got the events %q, want one that names %s and %s", refusals, m, holder)
	}

	if left := must(m.checkpoints.Load()); len(left) > 0 {
		m.t.Errorf("the refused machine has %d checkpoints, want none", len(left))
	}
}

// The pod needs no run lease in these cases, so the clone could start it from its checkpoint.
func TestLaterCopyIsRefused(t *testing.T) {
	for name, start := range map[string]func(c *cluster, original, clone *machine){
		"behind the same address": func(_ *cluster, original, clone *machine) {
			clone.self.Address = original.self.Address
			clone.turnOn()
		},
		"during an upgrade of the original": func(c *cluster, original, clone *machine) {
			original.killAgent()
			clone.turnOn()
			c.pass(45 * time.Second)
			original.startAgent()
		},
		"under a new leader": func(c *cluster, _, clone *machine) {
			c.stopServer()
			clone.turnOn()
			c.pass(3 * time.Second)
			c.startServer()
		},
		"after it has started its pods without a server": func(c *cluster, _, clone *machine) {
			c.mayRunTwice = true
			clone.cut()
			clone.turnOn()
			c.waitFor("the clone runs the pod", time.Minute, func() bool { return len(clone.listRunning()) > 0 })
			clone.isCut.Store(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runNode(t, "", func(c *cluster, original *machine) {
				clone := c.clone(original.copyDisk())
				start(c, original, clone)
				clone.requireRefusal(original)
			})
		})
	}
}

// A copy of a machine that is cut off looks like its reboot. It must wait for the end of the run lease.
func TestCopyReplacesUnreachableMachine(t *testing.T) {
	runNode(t, api.StopIsolated, func(c *cluster, original *machine) {
		clone := c.clone(original.copyDisk())
		clone.self.Address = original.self.Address

		original.cut()
		clone.turnOn()
		clone.requireReturn()

		original.isCut.Store(false)
		original.requireRefusal(clone)
	})
}

// No lease stops the ordinal, so the copy must not become the node while the original may run.
func TestCopyWaitsForKeptOrdinals(t *testing.T) {
	runNode(t, api.KeepIsolated, func(c *cluster, original *machine) {
		clone := c.clone(original.copyDisk())

		original.cut()
		clone.turnOn()
		c.pass(3 * time.Minute)

		refusals := clone.listRefusals()
		if len(refusals) != 1 || !strings.Contains(refusals[0], "confirm-off edge-7") {
			c.t.Errorf("got the events %q, want one with the way out", refusals)
		}

		original.turnOff()
		c.confirmOff(original.node)

		c.waitFor("the copy is connected", time.Minute, clone.isHolder)
		c.waitForOrdinals(1)
	})
}

// The volumes of a copy are older than those of the original, whichever app uses them.
func TestCopyWaitsForNodeWithVolume(t *testing.T) {
	runNode(t, "", func(c *cluster, original *machine) {
		volumes := client.Of(c.leader.Load().admin, api.Volumes)

		v := must(volumes.Create(c.t.Context(), &api.Volume{
			Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "data"},
			Spec: api.VolumeSpec{Size: "1Gi"},
		}))
		c.pass(step)

		v = must(volumes.Get(c.t.Context(), api.DefaultNamespace, v.Meta.Name))
		v.Status.Node = original.node
		must(volumes.PutStatus(c.t.Context(), v))

		clone := c.clone(original.copyDisk())

		original.cut()
		clone.turnOn()
		c.pass(3 * time.Minute)

		refusals := clone.listRefusals()
		if clone.isHolder() || len(refusals) != 1 || !strings.Contains(refusals[0], "volume/default/data") {
			c.t.Errorf("got the events %q, want a copy that waits because of the volume", refusals)
		}

		original.turnOff()
		c.confirmOff(original.node)
		c.waitFor("the copy is connected", time.Minute, clone.isHolder)
	})
}

func TestKeptOrdinalReturnsAtANewAddress(t *testing.T) {
	runNode(t, api.KeepIsolated, func(_ *cluster, m *machine) {
		m.turnOff()
		m.changeAddress()
		m.turnOn()
		m.requireReturn()
	})
}

func TestMachineComesBack(t *testing.T) {
	for name, accident := range map[string]func(c *cluster, m *machine){
		"new address": func(_ *cluster, m *machine) {
			m.changeAddress()
			m.startAgent()
		},
		"reboot at a new address, while the old one answers": func(c *cluster, m *machine) {
			m.turnOff()
			c.idle.Store(m.node, c.newMachine("stranger"))
			m.changeAddress()
			m.turnOn()
		},
		"off for a year and three authorities": func(c *cluster, _ *machine) { c.shutDown(365*day, 3) },
		"boot in 1970": func(_ *cluster, m *machine) {
			m.turnOff()
			m.clock.set(time.Until(time.Unix(0, 0)))
			m.turnOn()
		},
		"clock of the server was ahead": func(c *cluster, m *machine) {
			c.clock.set(300 * day)
			c.shutDown(time.Hour, 0)
			m.requireReturn()
			c.clock.set(0)
			m.disconnect()
		},
		"answer lost, then two reboots": func(c *cluster, m *machine) {
			for range 2 {
				m.turnOff()
				m.isCut.Store(false)
				m.losesAnswers.Store(true)
				m.turnOn()
				c.waitFor("the answer is lost", time.Minute, m.isCut.Load)
			}

			m.turnOff()
			m.isCut.Store(false)
			m.turnOn()
		},
		"reboot with a disk that takes no new key": func(c *cluster, m *machine) {
			m.turnOff()

			if err := os.Mkdir(filepath.Join(m.dir, "seed"), 0o700); err != nil {
				c.t.Fatal(err)
			}

			m.turnOn()
		},
	} {
		t.Run(name, func(t *testing.T) {
			runNode(t, api.StopIsolated, func(c *cluster, m *machine) {
				accident(c, m)
				m.requireReturn()
			})
		})
	}
}

// The supervisor is another process, and gossips only with a certificate for this boot.
func TestCertificateThatTheDiskRefusesIsInTheRunDirectory(t *testing.T) {
	runCluster(t, func(c *cluster) {
		dataDir := c.t.TempDir()
		runDir := c.t.TempDir()

		m := c.newMachine("w1")
		m.dir = nodemembership.IdentityDir(dataDir)

		if err := m.join(c.createToken(""), ""); err != nil {
			c.t.Fatal(err)
		}

		m.changeBoot()

		identity := must(pki.LoadIdentity(m.dir))
		identity.Dial = m.dial
		identity.UseOn(m.self)

		// A file in place of the directory makes all writes fail, also those of root.
		if err := errors.Join(os.Rename(m.dir, m.dir+".old"), os.WriteFile(m.dir, nil, 0o600)); err != nil {
			c.t.Fatal(err)
		}

		c.waitFor("the boot is admitted", time.Minute, func() bool { return m.renew(c.t.Context(), identity) == nil })

		err := identity.SaveCopyIfUnsaved(nodemembership.IdentityDir(runDir))
		if err := errors.Join(err, os.Remove(m.dir), os.Rename(m.dir+".old", m.dir)); err != nil {
			c.t.Fatal(err)
		}

		if loaded := must(nodemembership.LoadIdentityFor(m.self, dataDir, runDir)); !loaded.IsFor(m.self) {
			c.t.Errorf("got a certificate for %s, want one for %s", pki.ReadCredential(loaded.Leaf()).Holder, m.self)
		}
	})
}

// A backup of a disk is no credential after a renewal, also while the node is dead.
func TestOldDiskIsRefused(t *testing.T) {
	runNode(t, api.StopIsolated, func(c *cluster, m *machine) {
		backup := m.copyDisk()
		c.shutDown(time.Hour, 0)
		m.requireReturn()
		m.turnOff()

		thief := c.clone(backup)
		thief.turnOn()
		c.waitFor("the old disk is refused", time.Minute, thief.isRefused.Load)

		m.turnOn()
		c.waitFor("the node is back", time.Minute, m.isHolder)
		c.waitForOrdinals(1)
	})
}

// A certificate with a high serial looks like one from after a snapshot, so it would remain a credential when
// the node is deleted and another machine joins with its name.
func TestNodeCannotChooseItsSerial(t *testing.T) {
	runNode(t, "", func(c *cluster, m *machine) {
		stolen := m.copyDisk()
		path, _, _ := pki.FilePaths(stolen.dir)
		pair := must(tls.LoadX509KeyPair(path, path))
		block, key := pem.Decode(must(os.ReadFile(path)))

		forged := pair.Leaf
		query := forged.URIs[0].Query()
		query.Set("serial", "4000000000000000000")
		forged.URIs[0].RawQuery = query.Encode()
		block.Bytes = must(x509.CreateCertificate(rand.Reader, forged, forged, forged.PublicKey, pair.PrivateKey))

		if err := os.WriteFile(path, append(pem.EncodeToMemory(block), key...), 0o600); err != nil {
			c.t.Fatal(err)
		}

		thief := must(pki.LoadIdentity(stolen.dir))
		thief.Dial = m.dial

		_, err := pki.Renew(c.t.Context(), serverAddress, "test", thief)

		rejected, isRejected := errors.AsType[*pki.RejectedError](err)
		if !isRejected || rejected.Status != http.StatusUnauthorized {
			c.t.Errorf("got %v and the holder %+v, want status 401", err, pki.ReadCredential(thief.Leaf()).Holder)
		}
	})
}

// The snapshot has the first key of the node, which has renewed it twice since.
func TestRestoreWithOlderKey(t *testing.T) {
	for name, isRunning := range map[string]bool{"running node": true, "node that boots": false} {
		t.Run(name, func(t *testing.T) {
			runNode(t, api.StopIsolated, func(c *cluster, m *machine) {
				saved := must(c.store.Get(c.t.Context(), state.NodeIdentityKey(m.node)))

				c.shutDown(time.Hour, 0)
				m.requireReturn()

				between := m.copyDisk()
				c.shutDown(time.Hour, 0)
				m.requireReturn()

				c.stopServer()
				must(c.store.Commit(c.t.Context(), store.Txn{Then: []store.Op{store.Put(saved.Key, saved.Value)}}))

				if isRunning {
					c.startServer()
				} else {
					c.shutDown(30*day, 0)
				}

				m.requireReturn()

				old := c.clone(between)
				old.turnOn()
				old.requireRefusal(m)
			})
		})
	}
}

// The machine of the node is cut off and runs the ordinal, or runs without its agent.
func TestTakingANameNeedsItsToken(t *testing.T) {
	for name, fail := range map[string]func(*machine){"cut off": (*machine).cut, "agent down": (*machine).killAgent} {
		t.Run(name, func(t *testing.T) {
			runNode(t, api.StopIsolated, func(c *cluster, old *machine) {
				fail(old)

				err := c.newMachine(old.node).join(c.createToken(""), "")

				rejected, isRejected := errors.AsType[*pki.RejectedError](err)
				if !isRejected || rejected.Status != http.StatusForbidden {
					c.t.Fatalf("join with a token for any name: got %v, want status 403", err)
				}

				next := c.addNode(old.node)
				next.requireReturn()

				old.isCut.Store(false)
				old.startAgent()
				old.requireRefusal(next)
			})
		})
	}
}

// A machine repeats a join whose answer was lost, with a token that is used up and for any name.
func TestJoinIsRepeatedAfterAReboot(t *testing.T) {
	runCluster(t, func(c *cluster) {
		m := c.newMachine("w1")
		token := c.createToken("")
		seed := must(pki.EnsureSeed(m.dir, "join"))

		m.losesAnswers.Store(true)

		if m.join(token, seed) == nil {
			c.t.Fatal("the answer was not lost")
		}

		m.isCut.Store(false)
		m.changeBoot()
		c.pass(time.Minute)

		if err := m.join(token, must(pki.EnsureSeed(m.dir, "join"))); err != nil {
			c.t.Error(err)
		}
	})
}

// The machine of the deleted node is cut off, and keeps running the ordinal.
func TestNameOfDeletedNodeWithKeptOrdinalNeedsItsToken(t *testing.T) {
	runNode(t, api.KeepIsolated, func(c *cluster, old *machine) {
		old.cut()
		c.pass(time.Minute)

		if err := client.Of(c.leader.Load().admin, api.Nodes).Delete(c.t.Context(), "", old.node, ""); err != nil {
			c.t.Fatal(err)
		}

		c.pass(time.Minute)

		err := c.newMachine(old.node).join(c.createToken(""), "")

		rejected, isRejected := errors.AsType[*pki.RejectedError](err)
		if !isRejected || !strings.Contains(rejected.Detail, "confirm-off edge-7") {
			c.t.Fatalf("join with a token for any name: got %v, want a rejection with the way out", err)
		}

		old.turnOff()

		if err := c.newMachine(old.node).join(c.createToken(old.node), ""); err != nil {
			c.t.Errorf("join with a token for the name: %v", err)
		}
	})
}

// An old key has its own limit, so it cannot use up the renewals of the current one.
func TestRenewalsAreRateLimited(t *testing.T) {
	runCluster(t, func(c *cluster) {
		m := c.newMachine("w1")
		if err := m.join(c.createToken(""), ""); err != nil {
			c.t.Fatal(err)
		}

		old := must(pki.LoadIdentity(m.copyDisk().dir))
		current := must(pki.LoadIdentity(m.dir))

		renew := func(id *pki.Identity) error {
			id.Dial = m.dial
			_, err := pki.Renew(c.t.Context(), serverAddress, "test", id)

			return err
		}

		c.waitFor("the key is replaced", time.Minute, func() bool { return renew(current) == nil })

		const attempts = 40

		for i := range attempts {
			old.UseOn(pki.Machine{Boot: strconv.Itoa(i)})

			if err := renew(old); !errors.Is(err, pki.ErrSuperseded) {
				c.t.Fatalf("got %v for the old key, want a refusal", err)
			}
		}

		renewed := 0
		for renewed < attempts && renew(current) == nil {
			renewed++
		}

		if renewed == 0 || renewed == attempts {
			c.t.Errorf("got %d of %d renewals, want only the first ones", renewed, attempts)
		}

		if got := len(m.listRefusals()); got == 0 || got > 10 {
			c.t.Errorf("got %d events about refusals, want 1 to 10", got)
		}

		if err := renew(current); err != nil {
			c.t.Errorf("renewal after a pause: %v", err)
		}
	})
}

// All callers have the same address here.
func TestRejectedRenewalsAreRateLimited(t *testing.T) {
	runCluster(t, func(c *cluster) {
		m := c.newMachine("w1")
		if err := m.join(c.createToken(""), ""); err != nil {
			c.t.Fatal(err)
		}

		current := must(pki.LoadIdentity(m.dir))
		current.Dial = m.dial
		stranger := must(must(pki.NewCA("other")).NewIdentity(pki.ID{Role: pki.Node, Name: m.node}))

		ask := func() int {
			request := httptest.NewRequest(http.MethodPost, "/v1/renew", strings.NewReader("{}"))
			request.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{stranger.Leaf()}}
			request.RemoteAddr = "pipe"

			response := httptest.NewRecorder()
			c.leader.Load().api.ServeHTTP(response, request)

			return response.Code
		}

		for attempt := 0; ask() != http.StatusTooManyRequests; attempt++ {
			if attempt > 1000 {
				c.t.Fatalf("got no status 429 in %d attempts", attempt)
			}
		}

		if _, err := pki.Renew(c.t.Context(), serverAddress, "test", current); err != nil {
			c.t.Errorf("renewal with the current key: %v", err)
		}

		c.pass(time.Second)

		if ask() == http.StatusTooManyRequests {
			c.t.Error("got status 429 after a pause, want the reason of the rejection")
		}
	})
}

// The machine of the deleted node is cut off, and runs the ordinal until its lease ends.
func TestNameOfDeletedNodeWaitsForItsLease(t *testing.T) {
	runNode(t, api.StopIsolated, func(c *cluster, old *machine) {
		old.cut()

		if err := client.Of(c.leader.Load().admin, api.Nodes).Delete(c.t.Context(), "", old.node, ""); err != nil {
			c.t.Fatal(err)
		}

		c.addNode(old.node)

		if running := old.listRunning(); len(running) > 0 {
			c.t.Errorf("the next machine has joined while the previous one runs %v, want it to wait", running)
		}
	})
}
