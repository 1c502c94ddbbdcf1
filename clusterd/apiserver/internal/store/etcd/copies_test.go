package etcd

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestOriginalIsRefusedAfterItsCopyHasTakenOver(t *testing.T) {
	markSlow(t)

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	cert, key := selfSigned(t)
	configs := configureThree(t, cert, key)
	stores := openTogether(ctx, t, configs...)
	id := types.ID(stores[2].Self().ID)
	closeAll(t, stores[2])

	original := configs[2]
	moved := original
	moved.Dir = t.TempDir()
	moved.PeerAddress = testkit.FreeAddress(t)

	if err := os.CopyFS(moved.Dir, os.DirFS(original.Dir)); err != nil {
		t.Fatal(err)
	}

	// A peer that answers too late counts as absent.
	requireRefusal := func(want string) {
		t.Helper()

		testkit.EventuallyNoError(t, "the original is refused", func() error {
			if err := original.checkForCopies(ctx); err == nil || !strings.Contains(err.Error(), want) {
				return fmt.Errorf("got %q, want %q", fmt.Sprint(err), want)
			}

			return nil
		})
	}

	running := openTogether(ctx, t, moved)
	requireRefusal("s2 is still running at " + moved.PeerAddress)

	closeAll(t, running...)
	requireRefusal("s2 has moved to " + moved.PeerAddress)

	// The copy may move on, although the others know it at its previous address.
	moved.PeerAddress = testkit.FreeAddress(t)
	if err := moved.checkForCopies(ctx); err != nil {
		t.Errorf("the copy is refused: %v", err)
	}

	successor := peerInfo{ID: id + 1, Name: original.Name}
	if err := original.findCopy(id, nil, []peerInfo{successor}); err != nil {
		t.Errorf("another member with the same name counts as a copy: %v", err)
	}
}

// Two copies of a member would share one vote. The peer answers at an address that the member once had.
func TestMemberDoesNotStartBesideItsCopy(t *testing.T) {
	conf := progress{applied: 1, logged: 1, committed: 1}.newConfig(t)
	conf.PeerListen = "invalid" // so that etcd does not start if the copy is missed

	cert, err := tls.LoadX509KeyPair(conf.PeerCert, conf.PeerKey)
	if err != nil {
		t.Fatal(err)
	}

	for want, info := range map[string]peerInfo{
		"s1 is still running at there": {ID: 0, Address: "there"},
		"s1 has moved to 127.0.0.1:1":  {ID: 2, Members: map[types.ID]string{0: "127.0.0.1:1"}},
	} {
		peer := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(info) // without the answer, the test fails below
		}))
		peer.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
		peer.StartTLS()
		t.Cleanup(peer.Close)

		address := peer.Listener.Addr().String()
		if err := os.WriteFile(filepath.Join(conf.Dir, addressesFile), []byte(address), 0o600); err != nil {
			t.Fatal(err)
		}

		if _, err := Open(t.Context(), conf); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
