package service

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The node may be dead only for the servers. Its clients then keep their connections until another member takes over.
func TestTheClaimOfADeadNodeIsInDoubtUntilAnotherOneFollows(t *testing.T) {
	newPod := func(ip string, revision int64, reason api.Reason) *api.Pod {
		status := api.PodStatus{IP: ip, Reason: reason, Primary: &api.PrimaryClaim{Revision: revision}}
		return &api.Pod{Status: status}
	}

	service := api.ServiceSpec{Pods: api.PodsPrimary}
	dead := newPod("10.244.1.1", 9, api.ReasonUnreachable)
	alive := newPod("10.244.2.1", 5, "")

	if selected, excluded := selectByRole(service, []*api.Pod{dead}); len(selected)+len(excluded) > 0 {
		t.Errorf("got %d selected pods and %v excluded, want neither", len(selected), excluded)
	}

	selected, excluded := selectByRole(service, []*api.Pod{dead, alive})
	if len(selected) != 1 || selected[0] != alive || fmt.Sprint(excluded) != "[10.244.1.1]" {
		t.Errorf("got %d selected pods and %v excluded, want the living one, and the other excluded",
			len(selected), excluded)
	}
}
