package cloudinit

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

func newConfig() Config {
	return Config{
		Machine:       "w1",
		Servers:       []string{"10.0.0.1"},
		RepositoryURL: "http://[fd00::1]:8080/apt",
		RepositoryKey: "mDMEAA==",
		Version:       "0.1.0",
	}
}

func TestRender(t *testing.T) {
	golden.Cases(t, "testdata/render.txtar", func(t *testing.T, _ string, input []byte) string {
		var config Config
		if err := json.Unmarshal(input, &config); err != nil {
			t.Fatal(err)
		}

		text, err := Render(config)
		if err != nil {
			t.Fatal(err)
		}

		return text
	})
}

func TestRenderRejectsInjections(t *testing.T) {
	if _, err := Render(newConfig()); err != nil {
		t.Fatalf("the unchanged configuration: got %v, want no error", err)
	}

	fields := map[string]func(c *Config, suffix string){
		"machine":        func(c *Config, suffix string) { c.Machine += suffix },
		"repository_url": func(c *Config, suffix string) { c.RepositoryURL += suffix },
		"version":        func(c *Config, suffix string) { c.Version += suffix },
		"host":           func(c *Config, suffix string) { c.Servers = append(c.Servers, "s1"+suffix+":7443") },
		"port":           func(c *Config, suffix string) { c.Servers = append(c.Servers, "s1:7443"+suffix) },
		"zone":           func(c *Config, suffix string) { c.Servers = append(c.Servers, "[fe80::1%a"+suffix+"]:1") },
	}
	suffixes := []string{
		"\n", "\nTrusted: yes", "\r", "\u2028", " x", "\t", `"`, "'", `\`, "$(id)", "${x}", "%{x}", "`id`",
		";id", "|id", "&", "#", ",x", "*", "\x00",
	}

	for name, add := range fields {
		for _, suffix := range suffixes {
			config := newConfig()
			add(&config, suffix)

			if _, err := Render(config); err == nil {
				t.Errorf("%s that ends with %q: got no error, want one", name, suffix)
			}
		}
	}
}

func TestRenderRejectsWhatCannotWork(t *testing.T) {
	largeKey := base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{0x99}, 12<<10))

	for name, test := range map[string]struct {
		change func(*Config)
		want   string
	}{
		"no server":   {func(c *Config) { c.Servers = nil }, "nodes need IPv4"},
		"only IPv6":   {func(c *Config) { c.Servers = []string{"[fd00::1]:7443"} }, "nodes need IPv4"},
		"password":    {func(c *Config) { c.RepositoryURL = "https://me:hunter2@example.com" }, "without credentials"},
		"private key": {func(c *Config) { c.RepositoryKey = "lFgEhunter2A" }, "OpenPGP public key"},
		"large key":   {func(c *Config) { c.RepositoryKey = largeKey }, "less than 16384 bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			config := newConfig()
			test.change(&config)

			_, err := Render(config)
			if err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "hunter2") {
				t.Errorf("got %v, want %q and no secret", err, test.want)
			}
		})
	}
}
