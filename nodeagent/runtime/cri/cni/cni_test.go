package cni

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
)

// FuzzAdd requires that the plugin mounts only the namespace of a pod, and always answers with JSON.
func FuzzAdd(f *testing.F) {
	const known = "IgnoreUnknown=1;K8S_POD_UID=a"

	dir := f.TempDir()
	pod := Pod{Net: "/ns/a", IP: netip.MustParseAddr("10.1.2.3")}

	if err := errors.Join(message.Write(dir+"/pods/a", pod), message.Write(dir+"/b", Pod{Net: "/ns/b"})); err != nil {
		f.Fatal(err)
	}

	for _, args := range []string{known, "", "K8S_POD_UID=../b", "K8S_POD_UID=.."} {
		f.Add(args)
	}

	f.Fuzz(func(t *testing.T, args string) {
		env := map[string]string{"CNI_COMMAND": "ADD", "CNI_ARGS": args, "CNI_NETNS": "/run/netns/x"}
		config, _ := json.Marshal(config{Version: specVersion, Type: Plugin, PodsDir: dir + "/pods"})

		var out bytes.Buffer

		code := Call{
			Getenv: func(name string) string { return env[name] },
			Stdin:  bytes.NewReader(config),
			Replace: func(source, _ string) error {
				if source != pod.Net {
					t.Errorf("it has mounted %s, want only %s", source, pod.Net)
				}

				return nil
			},
		}.Run(&out)

		hasAddress := strings.Contains(out.String(), `"10.1.2.3/32"`)
		if !json.Valid(out.Bytes()) || hasAddress != (code == 0) {
			t.Errorf("got code %d and %s, want the pod's address or an error", code, &out)
		}

		if args == known && code != 0 {
			t.Errorf("a pod of the node is refused: %s", &out)
		}
	})
}
