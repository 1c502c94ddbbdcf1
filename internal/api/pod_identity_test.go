package api

import (
	"fmt"
	"strings"
	"testing"
)

func TestValidateIdentities(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*PodTemplate)
		want   string // part of the error; empty: valid
	}{
		"scratch space above the directory": {
			change: func(p *PodTemplate) { p.Mounts = map[string]Mount{"/run": {Scratch: "1Mi"}} },
		},
		"file with a longer name": {
			change: func(p *PodTemplate) { p.Files = map[string]File{IdentityDir + "2": {}} },
		},
		"no audience": {func(p *PodTemplate) { p.Identities["aws"] = Identity{} }, "identities.aws.audience"},
		"two audiences": {
			func(p *PodTemplate) { p.Identities["aws"] = Identity{Audience: "a b"} },
			"identities.aws.audience",
		},
		"ttl beyond the retention of keys": {
			func(p *PodTemplate) { p.Identities["aws"] = Identity{Audience: "a", TTL: "25h"} },
			"identities.aws.ttl",
		},
		"name that is a path": {
			func(p *PodTemplate) { p.Identities["../x"] = Identity{Audience: "a"} },
			"not a valid name",
		},
		"name of the CA's file": {
			func(p *PodTemplate) { p.Identities[IdentityCAFile] = Identity{Audience: "a"} },
			"not a valid name",
		},
		"too many": {
			func(p *PodTemplate) {
				for i := range maxIdentities {
					p.Identities[fmt.Sprint("n", i)] = Identity{Audience: "a"}
				}
			},
			"at most 8",
		},
		"file above the directory": {
			func(p *PodTemplate) {
				p.Init = []Init{{Name: "a", ContainerSettings: ContainerSettings{Files: map[string]File{"/run/clusterd": {}}}}}
			},
			`init[0].files["/run/clusterd"]`,
		},
		"mount at the directory": {
			func(p *PodTemplate) { p.Mounts = map[string]Mount{IdentityDir: {Scratch: "1Mi"}} },
			`mounts["/run/clusterd/identity"]`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			template := PodTemplate{Identities: map[string]Identity{"aws": {Audience: "sts.amazonaws.com"}}}
			tc.change(&template)

			err := template.validateParts()
			if (err == nil) != (tc.want == "") || !strings.Contains(fmt.Sprint(err), tc.want) {
				t.Errorf("got the error %v, want %q", err, tc.want)
			}
		})
	}
}

func TestCheckIssuer(t *testing.T) {
	for issuer, want := range map[string]bool{
		"https://id.example.com":           true,
		"https://10.0.0.1:7443":            true,
		"https://s3.example.com/ids/prod":  true,
		"https://id.example.com/":          false,
		"http://id.example.com":            false,
		"id.example.com":                   false,
		"https://id.example.com?cluster=a": false,
		"https://ann@id.example.com":       false,
	} {
		if err := CheckIssuer(issuer); (err == nil) != want {
			t.Errorf("CheckIssuer(%q) returned %v, want it valid: %t", issuer, err, want)
		}
	}
}
