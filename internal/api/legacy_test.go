package api

import (
	"encoding/json"
	"testing"
)

// TestEarlierVersionsAreRead requires that objects of earlier versions keep their meaning.
// These versions stored some facts only as text.
func TestEarlierVersionsAreRead(t *testing.T) {
	for reason, want := range map[string]bool{"rollback of generation 7": true, "restart": false, "": false} {
		if r := (Rollout{Reason: reason}); r.IsRollback() != want {
			t.Errorf("IsRollback of a rollout with reason %q is %t, want %t", reason, !want, want)
		}
	}

	if r := (Rollout{RollbackOf: 7, Reason: "any other text"}); !r.IsRollback() {
		t.Error("IsRollback depends on the text of the reason")
	}

	if !wasRollback(&Rollout{Reason: RollbackReason(7)}) {
		t.Error("servers of level 3 do not recognize our rollbacks")
	}
}

// TestStatusesWithoutReason requires that a status that an earlier version stored with only a
// message has a reason, so that decisions need not read the message.
func TestStatusesWithoutReason(t *testing.T) {
	for stored, want := range map[string]Reason{
		`{}`:                                   "",
		`{"message": "1 of 2 pods are ready"}`: ReasonUnspecified,
		`{"message": "1 of 2 pods are ready", "reason": "pods_not_ready"}`: ReasonPodsNotReady,
	} {
		var app AppStatus
		var service ServiceStatus

		var namespace NamespaceStatus
		var config VersionedStatus
		var data VolumeData
		for _, status := range []any{&app, &service, &namespace, &config, &data} {
			if err := json.Unmarshal([]byte(stored), status); err != nil {
				t.Fatal(err)
			}
		}

		for kind, got := range map[string]Reason{
			"app":       app.CurrentReason(),
			"service":   service.CurrentReason(),
			"namespace": namespace.CurrentReason(),
			"config":    config.CurrentReason(),
		} {
			if got != want {
				t.Errorf("%s with status %s has reason %q, want %q", kind, stored, got, want)
			}
		}

		if data.HasProblem() != (want != "") {
			t.Errorf("HasProblem of volume data %s is %t", stored, data.HasProblem())
		}
	}
}
