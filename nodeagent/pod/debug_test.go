package pod

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
)

func TestPasswordGoesToNoRegistryOfADebugImage(t *testing.T) {
	for name, test := range map[string]struct {
		registry, image string
		wantsPassword   bool
	}{
		"the pod's registry":        {"", "r.example/tools:1", true},
		"another registry":          {"", "busybox", false},
		"the registry of the key":   {"docker.io", "busybox", true},
		"not the one of the secret": {"r.example", "busybox", false},
	} {
		t.Run(name, func(t *testing.T) {
			p := &api.Pod{}
			p.Spec.Image = "r.example/web:1"
			p.Spec.PullSecret = "login"

			secret := map[string]content.Value{"username": {Text: "ada"}, "password": {Text: "sesame"}}
			if test.registry != "" {
				secret["registry"] = content.Value{Text: test.registry}
			}

			fetch := newDebugFetch(p, test.image, content.Values{"secret/login": secret})
			if got := fetch.Credentials.Password != ""; got != test.wantsPassword {
				t.Errorf("the registry gets the password: got %t, want %t", got, test.wantsPassword)
			}
		})
	}
}
