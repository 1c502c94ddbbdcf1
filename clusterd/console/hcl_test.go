package console

import (
	"encoding/json"
	"strings"
	"testing"
)

// TestParseResource checks which objects resource blocks declare.
func TestParseResource(t *testing.T) {
	for name, tc := range map[string]struct{ block, want string }{
		"values as Terraform converts them": {`resource "clusterd_app" "web" {
			name      = "web"
			namespace = "shop"
			image     = "nginx:1"
			replicas  = 2
			ports     = { http = 80 }
			command   = ["sleep", 5]
			wait      = false
			update    = { max_parallel = 2 }
		}`, `{"kind":"App","meta":{"name":"web","namespace":"shop"},"spec":{"command":["sleep","5"],` +
			`"image":"nginx:1","ports":{"http":"80"},"replicas":2,"update":{"max_parallel":2}}}`},
		"a block instead of an attribute": {`resource "clusterd_app" "web" {
			health { http = "/" }
		}`, "error: health is an attribute, not a block"},
		"a lifecycle": {`resource "clusterd_app" "web" {
			name = "web"
			lifecycle { ignore_changes = [replicas] }
		}`, `{"kind":"App","meta":{"name":"web"},"spec":{}}`},
		"a reference": {
			`resource "clusterd_app" "web" { name = clusterd_app.old.name }`,
			"error: name: write the value itself instead of a reference: line 1",
		},
		"another product": {`resource "aws_instance" "web" {}`, "error: aws_instance is not a resource of clusterd"},
		"no HCL":          {`{`, "error: line 1"},
		"two blocks": {
			"resource \"clusterd_app\" \"a\" {}\nresource \"clusterd_app\" \"b\" {}",
			"error: one block is needed",
		},
		"endless nesting": {
			"resource \"clusterd_app\" \"a\" { x = " + strings.Repeat("[", 100_000),
			"error: the block has more than",
		},
		"nothing": {"", "error: one block is needed"},
	} {
		t.Run(name, func(t *testing.T) {
			o, err := parseResource(tc.block)
			got, _ := json.Marshal(o)
			if err != nil {
				got = []byte("error: " + err.Error())
			}

			if !strings.HasPrefix(string(got), tc.want) {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}
}
