package output

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

func TestFormatChanges(t *testing.T) {
	tests := []struct {
		name   string
		before string
		after  string
		want   []string
	}{
		{
			name:   "equal specs",
			before: `{"image":"nginx:1.0","args":["-a"]}`,
			after:  `{"image":"nginx:1.0","args":["-a"]}`,
		},
		{
			name:   "changed, added and removed fields",
			before: `{"image":"nginx:1.0","replicas":3,"args":["-a"],"health":{"http":"/"}}`,
			after:  `{"image":"nginx:2.0","replicas":3,"args":["-a","a && b"],"env":{"LEVEL":"info"}}`,
			want: []string{
				`~ args ["-a"] -> ["-a","a && b"]`,
				`+ env.LEVEL info`,
				`- health.http /`,
				`~ image nginx:1.0 -> nginx:2.0`,
			},
		},
		{
			name:   "removed objects",
			before: `{"sidecars":{"proxy":{"image":"envoy","env":{"A":"1"}}},"stateful":{}}`,
			after:  `{}`,
			want:   []string{`- sidecars.proxy.env.A 1`, `- sidecars.proxy.image envoy`, `- stateful {}`},
		},
		{
			name:   "long list",
			before: `{"args":["--listen=0.0.0.0:8080","--log-level=info","--metrics"]}`,
			after:  `{"args":["--listen=0.0.0.0:8080","--log-level=debug"]}`,
			want:   []string{`~ args[1] --log-level=info -> --log-level=debug`, `- args[2] --metrics`},
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			changes := diff.Specs(json.RawMessage(test.before), json.RawMessage(test.after), "")
			if got := FormatChanges(changes); !slices.Equal(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}
