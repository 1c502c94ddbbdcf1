package compose

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/compose-spec/compose-go/v2/schema"
	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/tools/txtar"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

// newProject returns a project of compose.yaml, and of compose.override.yaml if the files have it.
func newProject(files map[string]string) Project {
	dir := fstest.MapFS{}
	for name, text := range files {
		dir[name] = &fstest.MapFile{Data: []byte(text)}
	}

	project := Project{Dir: dir, DirName: "."}

	for _, name := range []string{"compose.yaml", "compose.override.yaml"} {
		if dir[name] != nil {
			project.Files = append(project.Files, File{Name: name, Data: dir[name].Data})
		}
	}

	if service, host, hasRoute := strings.Cut(strings.TrimSpace(files["routes"]), " "); hasRoute {
		project.Routes = []Route{{Service: service, Host: host}}
	}

	return project
}

// render returns the configuration and the findings of a project. It checks that the configuration is HCL.
func render(t *testing.T, project Project) (config, findings string, err error) {
	t.Helper()

	result, err := Import(project)
	if err != nil {
		return "", "", err
	}

	var out strings.Builder
	if err := result.Print(&out); err != nil {
		t.Fatal(err)
	}

	if _, problems := hclsyntax.ParseConfig([]byte(out.String()), "main.tf", hcl.InitialPos); problems.HasErrors() {
		t.Fatalf("got invalid HCL: %v\n%s", problems, &out)
	}

	for _, finding := range result.Findings() {
		findings += filepath.ToSlash(finding.File) + strings.TrimPrefix(finding.String(), finding.File) + "\n"
	}

	return out.String(), findings, nil
}

func TestProjectsGiveTheirGoldenConfiguration(t *testing.T) {
	golden.Plans(t, "testdata", func(t *testing.T, given map[string][]byte) string {
		files := map[string]string{}
		for name, data := range given {
			files[name] = string(data)
		}

		config, findings, err := render(t, newProject(files))
		if err != nil {
			t.Fatal(err)
		}

		return config + "\n" + findings
	})
}

// samples has a value for the keys of a service for which no generic one is valid, or has an effect.
var samples = map[string]string{
	"blkio_config":   "{weight: 10}",
	"cgroup":         "host",
	"configs":        "[c]",
	"cpus":           "2",
	"depends_on":     "[other]",
	"deploy":         "{endpoint_mode: vip}",
	"develop":        "{watch: []}",
	"expose":         "[80]",
	"extends":        "other",
	"gpus":           "all",
	"healthcheck":    "{test: x}",
	"links":          "[other]",
	"mem_limit":      "1g",
	"networks":       "{default: {priority: 1}}",
	"ports":          "[80]",
	"post_start":     "[{command: x}]",
	"pre_start":      "[{command: x}]",
	"pre_stop":       "[{command: x}]",
	"provider":       "{type: x}",
	"pull_policy":    "always",
	"secrets":        "[s]",
	"ulimits":        "{nofile: 1}",
	"environment":    "[A=b]",
	"sysctls":        "[a=b]",
	"extra_hosts":    "[a=b]",
	"mem_swappiness": "1",
}

// listServiceKeys returns all keys that the schema of Compose has for a service.
func listServiceKeys(t *testing.T) []string {
	var spec struct {
		Defs map[string]struct {
			Properties map[string]any
			AllOf      []struct {
				Ref        string `json:"$ref"`
				Properties map[string]any
			}
		} `json:"$defs"`
	}

	if err := json.Unmarshal([]byte(schema.Schema), &spec); err != nil {
		t.Fatal(err)
	}

	keys := map[string]any{}
	maps.Copy(keys, spec.Defs["service"].Properties)

	for _, part := range spec.Defs["service"].AllOf {
		maps.Copy(keys, part.Properties)
		maps.Copy(keys, spec.Defs[strings.TrimPrefix(part.Ref, "#/$defs/")].Properties)
	}

	if len(keys) < 80 {
		t.Fatalf("got %d keys from the schema, want at least 80", len(keys))
	}

	return slices.Sorted(maps.Keys(keys))
}

func TestEachKeyOfAServiceHasAnEffectOrAFinding(t *testing.T) {
	const input = `configs: {c: {content: x}}
secrets: {s: {environment: S}}
services:
  other: {image: other, user: other}
  web:
    image: web
    %s
`

	renderWith := func(line string) (config, findings string, err error) {
		return render(t, newProject(map[string]string{"compose.yaml": fmt.Sprintf(input, line)}))
	}

	onLine7 := regexp.MustCompile(`compose.yaml:7:|also at 7\)`)

	plain, _, err := renderWith("")
	if err != nil {
		t.Fatal(err)
	}

	for _, key := range listServiceKeys(t) {
		values := []string{"x", "[x]", "true", "2", "2s", "{}"}
		if samples[key] != "" {
			values = []string{samples[key]}
		}

		isAccepted := key == "image"

		for _, value := range values {
			config, findings, err := renderWith(key + ": " + value)
			if err != nil || isAccepted {
				continue
			}

			isAccepted = true

			isReported := onLine7.MatchString(findings) || key == "profiles"
			if config == plain && !isReported {
				t.Errorf("%s: %s has neither an effect nor a finding", key, value)
			}
		}

		if !isAccepted {
			t.Errorf("%s: no value is valid: add one to samples", key)
		}
	}
}

func TestSecretsAreNotPrinted(t *testing.T) {
	files := map[string]string{
		".env":     "DB_PASS=hunter2a\nPLAIN=hunter2a\nDSN=mysql://u:hunter2b@db\nODD=hunter2c\n",
		"app.env":  "API_KEY='hunter2d'\nURL=redis://:hunter2e@db\nTOKEN=x$hunter2f\n",
		"tls.key":  "hunter2g",
		"app.conf": "password = hunter2h\n",
		"compose.yaml": `services:
  web:
    image: web
    env_file: [app.env, .env]
    entrypoint: [run, --password, hunter2i and more]
    command: sh -c "mysql -phunter2j; curl -u a:hunter2k x; serve --api-token=hunter2l ${PLAIN}"
    environment:
      - A=${OTHER:-https://a:hunter2m@b}
      - JWT_SECRET=${X:-hunter2n}
      - ADMIN_PASSWORD=${ODD}
      - B=${SMTP_PASSWORD:-hunter2o}
      - JAVA_OPTS=-Xmx1g -Ddb.password=hunter2p
      - "PASSWORD hunter2q"
      - ROOT_PASSWORD={{hunter2y
      - SECRET_KEY=${Y:-${Z:-hunter2r}}-hunter2s
    healthcheck:
      test: redis-cli -a hunter2t ping
    labels: ["auth=a:hunter2u"]
    build: {context: ., args: {TOKEN: hunter2v}}
    volumes: ["./tls.key:/tls.key", "./app.conf:/app.conf"]
    configs: [c]
  other:
    image: other
    environment: {PASSWORD=hunter2w}
configs:
  c: {content: "token: hunter2x"}
`,
	}

	config, findings, err := render(t, newProject(files))
	if err != nil {
		t.Fatal(err)
	}

	if leaks := regexp.MustCompile(`.*(hunter2|and more).*`).FindAllString(config+findings, -1); leaks != nil {
		t.Errorf("got secrets in:\n%s", strings.Join(leaks, "\n"))
	}

	if strings.Contains(config, "clusterd_config") {
		t.Errorf("got a config, whose data is in the state, want only secrets:\n%s", config)
	}
}

func TestErrorsDoNotQuoteLogins(t *testing.T) {
	for _, image := range []string{"https://a:hunter2@example.com/b", "a:hunter2@example.com/b"} {
		_, _, err := render(t, newProject(map[string]string{"compose.yaml": "services: {a: {image: '" + image + "'}}"}))
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want an error without the password", image, err)
		}
	}
}

func TestRestrictionsAreKept(t *testing.T) {
	const (
		networks = "networks: {open: {}, closed: {internal: true}}\n"
		public   = "node_port"
		readOnly = "read_only"
	)

	for _, c := range []struct {
		keys      string
		attribute string
		isSet     bool
	}{
		{`ports: ["30000:80"]`, public, true},
		{`ports: ["30000:80"], networks: [closed, open]`, public, true},
		{`ports: ["30000:80"], networks: [closed]`, public, false},
		{`ports: ["30000:80"], network_mode: none`, public, false},
		{`ports: ["127.0.0.1:30000:80"]`, public, false},
		{`ports: ["${IP}:30000:80"]`, public, false},
		{`ports: [{target: 80, published: 30000, host_ip: "${IP}"}]`, public, false},
		{`expose: [30000]`, public, false},
		{`volumes: ["/srv:/srv:${MODE:-rw}"]`, readOnly, false},
		{`volumes: ["${DIR}:/srv"]`, readOnly, false},
		{`volumes: ["/srv:/srv:${MODE}"]`, readOnly, true},
		{`volumes: [{type: bind, source: /srv, target: /srv}]`, readOnly, false},
		{`volumes: [{type: bind, source: /srv, target: /srv, read_only: "${RO}"}]`, readOnly, true},
	} {
		input := networks + "services: {a: {image: a, " + c.keys + "}}"

		config, _, err := render(t, newProject(map[string]string{"compose.yaml": input}))
		if err != nil || strings.Contains(config, c.attribute) != c.isSet {
			t.Errorf("%s: got %v and\n%s\nwant %s: %t", c.keys, err, config, c.attribute, c.isSet)
		}
	}
}

func TestOverridesAreAppliedOrReported(t *testing.T) {
	for _, c := range []struct {
		keys    string
		text    string
		hasText bool
	}{
		{"command: null", `"serve"`, false},
		{"command: []", `"serve"`, false},
		{"environment: {A: null}", "from-file", false},
		{"environment: [A]", "from-file", false},
		{"environment: {B: null}", "from-base", false},
		{"environment: {B: ''}", `B = ""`, true},
		{"environment: null", "from-base", true},
		{"depends_on: !reset []", "clusterd_app.b", false},
		{"stop_grace_period: 0s", `grace_period = "0s"`, true},
		{`command: "run ${X:-'a b'}"`, `["run", "a b"]`, true},
		{`command: "run ${X:-a}"`, `["run", var.x]`, true},
		{"volumes: ['./a.env:/a']", "becomes read-only", true},
		{"volumes: ['./a.env:/a:ro']", "becomes read-only", false},
	} {
		config, findings, err := render(t, newProject(map[string]string{
			"a.env": "A=from-file",
			"compose.yaml": `services:
  a: {image: a, command: [serve], env_file: a.env, environment: {B: from-base}, depends_on: [b]}
  b: {image: b}`,
			"compose.override.yaml": "services: {a: {" + c.keys + "}}",
		}))
		if err != nil || strings.Contains(config+findings, c.text) != c.hasText {
			t.Errorf("%s: got %v and\n%s%s\nwant %s: %t", c.keys, err, config, findings, c.text, c.hasText)
		}
	}
}

func TestRawEnvFilesKeepQuotesAndDollarSigns(t *testing.T) {
	config, _, err := render(t, newProject(map[string]string{
		"raw.env":      "# comment\r\nA='a$b #c\r\n",
		"compose.yaml": "services: {a: {image: a, env_file: [{path: raw.env, format: raw}]}}",
	}))

	if want := `{ A = "'a$b #c" }`; err != nil || !strings.Contains(config, want) {
		t.Errorf("got %v and\n%s\nwant it to contain %s", err, config, want)
	}
}

func TestFilesThatDotEnvSelectsAreReported(t *testing.T) {
	for _, name := range []string{"COMPOSE_FILE", "COMPOSE_ENV_FILES"} {
		project := newProject(map[string]string{".env": name + "=prod", "compose.yaml": "services: {a: {image: a}}"})

		if _, findings, err := render(t, project); !strings.Contains(findings, ".env:1: "+name+": has no effect") {
			t.Errorf("got %v and\n%s\nwant a finding about %s", err, findings, name)
		}
	}
}

func TestTagsOfImagesAreNoSecrets(t *testing.T) {
	for _, tag := range []string{"${TOKEN_SERVICE_VERSION:-2}", "${TAG:-" + strings.Repeat("0a", 20) + "}"} {
		_, _, err := render(t, newProject(map[string]string{"compose.yaml": "services: {a: {image: 'a:" + tag + "'}}"}))
		if err != nil {
			t.Errorf("%s: got %v, want no error", tag, err)
		}
	}
}

// importServices returns the configuration of some services in one line, and the findings.
func importServices(t *testing.T, services string, files map[string]string, jobs ...string) (config, findings string) {
	t.Helper()

	given := map[string]string{"compose.yaml": "volumes: {data: {}}\nservices: {" + services + "}"}
	maps.Copy(given, files)

	project := newProject(given)
	project.Jobs = jobs

	config, findings, err := render(t, project)
	if err != nil {
		t.Fatal(err)
	}

	return strings.Join(strings.Fields(config), " "), findings
}

func TestTwoVersionsOfAServiceNeverRunTogetherInSilence(t *testing.T) {
	const (
		stateful = "stateful = {}"
		recreate = `strategy = "recreate" }`
		together = "old and new pods run together"
	)

	for keys, want := range map[string]string{
		"volumes: ['data:/d']":                     stateful,
		"volumes: ['/srv:/d']":                     stateful,
		"volumes: ['./missing:/d']":                stateful,
		"volumes: ['../outside:/d']":               stateful,
		"volumes: ['${DIR}:/d']":                   stateful,
		"volumes: ['~/.n8n:/home/.n8n']":           stateful,
		"volumes: ['./conf.d:/conf.d']":            stateful,
		"volumes: ['../Caddyfile:/Caddyfile']":     recreate,
		"volumes: ['./.env:/.env']":                recreate,
		"volumes: ['${DIR}:/d:ro']":                recreate,
		"volumes: [/anonymous]":                    stateful,
		"volumes: ['data:/d:ro']":                  recreate,
		"volumes: ['/etc/timezone:/etc/timezone']": recreate,
		"tmpfs: /d":                      recreate,
		"scale: 2, volumes: ['data:/d']": together,
		"scale: 2":                       together,
	} {
		config, findings := importServices(t, "a: {image: a, "+keys+"}", nil)

		for _, text := range []string{stateful, recreate, together} {
			if strings.Contains(config+findings, text) != (text == want) {
				t.Errorf("%s: got %s\n%s\nwant only %s", keys, config, findings, want)
			}
		}
	}
}

func TestWritableMountsHaveTheFirstFinding(t *testing.T) {
	files := map[string]string{"conf/a": "x", "big/a": strings.Repeat("x", api.MaxContent+1)}

	for _, keys := range []string{
		"volumes: ['data:/d']",
		"volumes: ['/srv:/d']",
		"volumes: ['./conf:/d']",
		"volumes: ['./big:/d']",
		"volumes: ['./missing.db:/d.db']",
		"volumes: ['../outside.db:/d.db']",
		"volumes: ['${DIR}/a.db:/d.db']",
		"volumes: ['data:${TARGET}']",
		"volumes: [{type: volume, source: data, target: '${TARGET}'}]",
		"volumes: ['data:relative']",
		"volumes: ['.:/src'], build: .",
		"volumes: [/anonymous], scale: 2",
		"volumes: ['data:/d:ro']",
		"volumes_from: [b]",
	} {
		_, findings := importServices(t, "b: {image: b, tty: true},\na: {image: a, "+keys+"}", files)

		if first, _, _ := strings.Cut(findings, "\n"); !strings.Contains(first, ": DATA: ") {
			t.Errorf("%s: got\n%s\nwant a finding about data first", keys, findings)
		}
	}
}

func TestServicesStillShareADataDirectory(t *testing.T) {
	files := map[string]string{"big/a": strings.Repeat("x", api.MaxContent+1), "site/index.html": "x"}

	for _, c := range []struct{ first, second, want string }{
		{"./big:/a:ro", "./big:/b", `"/a" = { volume = clusterd_volume.dir_big.name, read_only = true }`},
		{"./site:/a:ro", "./site/out:/b", `"/a/out" = { volume = clusterd_volume.dir_site_out.name, read_only = true }`},
		{"./new/in/it:/a", "./new:/b", `"/a" = { volume = clusterd_volume.dir_new.name, path = "in/it" }`},
		{"../up:/a:ro", "../up/:/b", `"/a" = { volume = clusterd_volume.dir_up_up.name, read_only = true }`},
	} {
		services := fmt.Sprintf("a: {image: a, volumes: [%q]}, b: {image: b, volumes: [%q]}", c.first, c.second)

		config, _ := importServices(t, services, files)
		if !strings.Contains(config, c.want) || strings.Count(config, `resource "clusterd_volume"`) != 1 {
			t.Errorf("got %s\nwant one volume, and %s", config, c.want)
		}
	}
}

func TestAMountKeepsItsVolumeWhenAnotherServiceIsAdded(t *testing.T) {
	sources := []string{"data:", "./data:", "../data:", "~/data:", "${DATA}:", ""}
	volumeOfDB := regexp.MustCompile(`"/db/data" = { volume = (\S+\.name)`)

	for _, own := range sources {
		db := fmt.Sprintf("db: {image: a, volumes: [%q]}", own+"/db/data")
		alone, _ := importServices(t, db, nil)

		for _, other := range sources {
			config, _ := importServices(t, fmt.Sprintf("a: {image: a, volumes: [%q]}, %s", other+"/data", db), nil)

			if got, want := volumeOfDB.FindString(config), volumeOfDB.FindString(alone); got != want || want == "" {
				t.Errorf("%s beside %s: got %s, want %s", own, other, got, want)
			}
		}
	}
}

func TestNoVolumeHidesTheSourceOfAnImage(t *testing.T) {
	config, _ := importServices(t, "a: {build: ., volumes: ['.:/code']}, b: {image: b, volumes: ['.:/www']}",
		map[string]string{"big": strings.Repeat("x", api.MaxContent+1)})

	if strings.Contains(config, "/code") {
		t.Errorf("got %s\nwant no mount at /code", config)
	}
}

func TestADirectoryWhoseFilesCannotBeKeysStillHidesTheImage(t *testing.T) {
	config, _ := importServices(t, "a: {image: a, volumes: ['./conf:/c:ro']}", map[string]string{"conf/a b": "x"})

	for _, want := range []string{`"/c" = { scratch = "1Mi", read_only = true }`, `"/c/a b" = {`} {
		if !strings.Contains(config, want) {
			t.Errorf("got %s\nwant it to contain %s", config, want)
		}
	}
}

// repeatFile returns files in the directory d, whose names have their number in place of %d. NUL bytes make them
// binary, so that no time goes into the search for secrets.
func repeatFile(name string, count, size int) map[string]string {
	files := map[string]string{}
	for i := range count {
		files["d/"+fmt.Sprintf(name, i)] = strings.Repeat("\x00", size)
	}

	return files
}

func TestADirectoryIsSpreadOverSeveralObjects(t *testing.T) {
	for name, test := range map[string]struct {
		files            map[string]string
		secrets, singles int
	}{
		"many files":   {repeatFile("%d", api.MaxContentKeys+2, 1), 2, 2},
		"large files":  {repeatFile("%d", 3, api.MaxContent), 3, 2},
		"unusual name": {map[string]string{"d/a": "\x00", "d/b": "\x00", "d/c d": "\x00"}, 2, 1},
	} {
		config, findings := importServices(t, "a: {image: a, volumes: ['./d:/d:ro']}", test.files)

		got := [3]int{
			strings.Count(config, "filebase64("),
			strings.Count(config, `resource "clusterd_secret"`),
			strings.Count(config, `"/d/`),
		}
		want := [3]int{len(test.files), test.secrets, test.singles}

		if got != want || strings.Contains(findings, "fails") {
			t.Errorf("%s: got %v files, secrets and single files, and\n%s\nwant %v", name, got, findings, want)
		}
	}
}

func TestADirectoryThatFitsNoPodNamesTheLimit(t *testing.T) {
	for want, files := range map[string]map[string]string{
		"d/0 has 1048577 bytes, and a config can have 1048576": repeatFile("%d", 1, api.MaxContent+1),
		"on a node, and a pod can have 8Mi":                    repeatFile("%d", 4, api.MaxContent),
		"more than 2048 files and directories":                 repeatFile("%d", 2048, 0),
		"a pod can have 300 single files":                      repeatFile("a %d", 300, 0),
	} {
		for _, mode := range []string{"ro", "rw"} {
			_, findings := importServices(t, "a: {image: a, volumes: ['./d:/d:"+mode+"']}", files)
			if !strings.Contains(findings, want) {
				t.Errorf("%s: got\n%s\nwant %q", mode, findings, want)
			}
		}
	}
}

func TestFilesBeyondTheBudgetOfASmallPodAreReported(t *testing.T) {
	_, findings := importServices(t, "a: {image: a, mem_limit: 8m, volumes: ['./d:/d:ro']}",
		repeatFile("%d", 1, api.MaxContent))

	if want := "raise memory to 10Mi"; !strings.Contains(findings, want) {
		t.Errorf("got\n%s\nwant %q", findings, want)
	}
}

func TestContainersGetTheTextsOfDockerOrAFinding(t *testing.T) {
	files := map[string]string{
		".env":      "TEMPLATE='$(PATH)'\nSCRIPT='$(date +%s)'\nCITY=Ko\u0308ln\n",
		"seed.sql":  "insert into words values ('\u09b8\u09ae\u09df');",
		"old.env":   "CITY=K\xf6ln\n# caf\xe9\nZIP=a5\n",
		"sub/a.env": "A=b",
	}

	for keys, want := range map[string]string{
		"volumes: ['./seed.sql:/a:ro']":           `binary_data = { "seed.sql" = filebase64(`,
		"environment: {A: '${CITY}'}":             "Terraform converts var.city to the Unicode form NFC",
		"environment: {A: 'a ${TEMPLATE}'}":       `A = "a $$(PATH)"`,
		"environment: [TEMPLATE]":                 `TEMPLATE = "$$(PATH)"`,
		"command: ['${TEMPLATE}', '${SCRIPT}']":   `args = ["$$(PATH)", var.script]`,
		"env_file: old.env":                       "DATA: left out, because its value is in an unsupported encoding",
		"env_file: [old.env]":                     `ZIP = "a5"`,
		`env_file: .\sub\a.env`:                   `A = "b"`,
		`volumes: ['.\sub:/a:ro']`:                `file("${path.module}/sub/a.env")`,
		"environment: {A: True, B: 022, C: 1.10}": `{ A = "true", B = 18, C = "1.1" }`,
		"environment: {A: 'True', B: '022'}":      `{ A = "True", B = "022" }`,
		"extra_hosts: ['a:10.0.0.7', 'b=[::1]']":  `"/etc/hosts" = { content = "10.0.0.7 a\n::1 b\n" }`,
		"extra_hosts: {a: [10.0.0.7, '::1']}":     `"/etc/hosts" = { content = "10.0.0.7 a\n::1 a\n" }`,
		"extra_hosts: ['a:${IP}']":                `content = "${var.ip} a\n"`,
		"extra_hosts: ['a:host-gateway']":         "use the variable CLUSTERD_NODE_IP",
		"ports: ['30000-30099:30000-30099']":      "node_port = 30099",
		"ports: ['10000-20000/udp']":              "an app can declare 1000 ports",
	} {
		config, findings := importServices(t, "a: {image: a, "+keys+"}", files)
		if !strings.Contains(config+findings, want) {
			t.Errorf("%s: got %s\n%s\nwant %s", keys, config, findings, want)
		}
	}
}

func TestFilesFromWindowsGiveTheSameResult(t *testing.T) {
	clean := map[string]string{
		".env":      "TAG=1\nCITY='Köln\nBonn'\n",
		"a.env":     "A=é\n",
		"raw.env":   "B='b\n",
		"base.yaml": "services:\n  base:\n    command:\n    - |\n      one\n      two\n",
		"compose.yaml": `services:
  a:
    extends: {file: base.yaml, service: base}
    image: a:${TAG}
    environment: [CITY]
    env_file: [a.env, {path: raw.env, format: raw}]
`,
	}

	want, wantFindings, err := render(t, newProject(clean))
	if err != nil {
		t.Fatal(err)
	}

	for name, encode := range map[string]func(string) (string, error){
		"UTF-8":            unicode.UTF8.NewEncoder().String,
		"UTF-8 with a BOM": unicode.UTF8BOM.NewEncoder().String,
		"UTF-16":           unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String,
	} {
		files := map[string]string{}

		for file, text := range clean {
			if files[file], err = encode(strings.ReplaceAll(text, "\n", "\r\n")); err != nil {
				t.Fatal(err)
			}
		}

		if got, findings, err := render(t, newProject(files)); got != want || findings != wantFindings {
			t.Errorf("%s: got %v and\n%s%s\nwant\n%s%s", name, err, got, findings, want, wantFindings)
		}
	}
}

func TestADotEnvThatCannotBeDecodedStopsTheImport(t *testing.T) {
	_, _, err := render(t, newProject(map[string]string{
		".env":         "TAG=1\nCITY=K\xf6ln\n",
		"compose.yaml": "services: {a: {image: 'a:${TAG:-latest}'}}",
	}))

	if want := ".env: line 2 is in an unsupported encoding"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestRestartPoliciesAreKeptOrReported(t *testing.T) {
	for keys, c := range map[string]struct {
		isReported bool // as an app
		retries    int  // as a job
	}{
		"":                        {true, 0},
		"ports: [80]":             {true, 0},
		"restart: 'no'":           {true, 0},
		"restart: on-failure":     {true, defaultRetries},
		"restart: 'on-failure:3'": {true, 3},
		"restart: unless-stopped": {false, defaultRetries},
		"deploy: {restart_policy: {condition: on-failure, max_attempts: 4}}": {true, 4},
		"deploy: {restart_policy: {condition: any}}":                         {false, defaultRetries},
	} {
		services := "seed: {image: a, " + keys + "}"

		if _, findings := importServices(t, services, nil); strings.Contains(findings, "--job") != c.isReported {
			t.Errorf("%s: got\n%s\nwant the finding about jobs: %t", keys, findings, c.isReported)
		}

		want := fmt.Sprintf("retries = %d ", c.retries)
		if config, _ := importServices(t, services, nil, "seed"); !strings.Contains(config, want) {
			t.Errorf("%s: got %s\nwant a job with %s", keys, config, want)
		}
	}
}

func TestAnAppWaitsForTheHealthOfAnotherUnlessTheyMayBePeers(t *testing.T) {
	const others = `migrate: {image: a}, plain: {image: a},
db: {image: db, healthcheck: {test: x}, volumes: [/data]}, member: {image: a, healthcheck: {test: x}, volumes: [/data]},
peer: {image: a, healthcheck: {test: x}, depends_on: {migrate: {condition: service_completed_successfully}}},`

	for dependencies, want := range map[string]string{
		"[plain]":                              "clusterd_app.plain",
		"[db]":                                 "clusterd_app.db",
		"[member, plain]":                      "clusterd_app.plain",
		"[peer]":                               "clusterd_job.migrate",
		"{peer: {condition: service_healthy}}": "clusterd_app.peer",
	} {
		config, _ := importServices(t, others+"web: {image: a, depends_on: "+dependencies+"}", nil)

		if want := "depends_on = [clusterd_service.web, " + want + "]"; !strings.Contains(config, want) {
			t.Errorf("%s: got %s\nwant it to contain %s", dependencies, config, want)
		}
	}
}

func TestADatabaseWithoutAHealthCheckIsReported(t *testing.T) {
	_, findings := importServices(t, "db: {image: db, volumes: [/data]}, web: {image: a, depends_on: [db]}", nil)
	if !strings.Contains(findings, "add a healthcheck to db") {
		t.Errorf("got\n%s\nwant a finding about the health check", findings)
	}
}

func TestTheResolverOfDockerIsReported(t *testing.T) {
	for _, keys := range []string{"volumes: ['./a.conf:/a.conf:ro']", "environment: {RESOLVER: 127.0.0.11}"} {
		_, findings := importServices(t, "a: {image: a, "+keys+"}", map[string]string{"a.conf": "resolver 127.0.0.11;"})
		if !strings.Contains(findings, "DNS server of Docker") {
			t.Errorf("%s: got\n%s\nwant a finding about the resolver", keys, findings)
		}
	}
}

func TestTheEnvironmentOfTheProcessIsIgnored(t *testing.T) {
	t.Setenv("OF_SHELL", "leaked")

	config, _, err := render(t, newProject(map[string]string{
		"a.env":        "B=$OF_SHELL\nOF_SHELL\n",
		"compose.yaml": "services: {web: {image: web, env_file: a.env, environment: [OF_SHELL, A=$OF_SHELL]}}",
	}))
	if err != nil || strings.Contains(config, "leaked") {
		t.Errorf("got %v and\n%s\nwant no value of the shell", err, config)
	}
}

func TestInvalidInputFailsWithItsLine(t *testing.T) {
	long := ""
	for i := range 1001 {
		long += fmt.Sprintf("A%d=hunter2\n", i)
	}

	for line, want := range map[string]string{
		"imgae: x":                            "compose.yaml:4: services.web.imgae: Compose has no such key",
		"ports: hunter2":                      "compose.yaml:4: services.web.ports: must be a",
		"ports: [hunter2]":                    "compose.yaml:4: services.web.ports[0]: must be a port",
		"pull_policy: hunter2":                "compose.yaml:4: services.web.pull_policy: is not valid",
		"command: a 'hunter2":                 "compose.yaml:4: services.web.command: cannot be split",
		"user: ${hunter2":                     "compose.yaml:4: services.web.user: has an invalid variable",
		"mem_limit: hunter2":                  "compose.yaml:4: services.web.mem_limit: must be a size",
		"depends_on: [db]":                    "compose.yaml:4: services.web.depends_on.db: names no service",
		"depends_on: [web]":                   "compose.yaml:2: services.web: depends on itself",
		"volumes: ['data:/data']":             "compose.yaml:4: services.web.volumes[0]: names no volume",
		"extends: web":                        "compose.yaml:4: services.web.extends: leads back",
		"extends: {file: ../a, service: web}": "compose.yaml:4: services.web.extends.file: cannot read",
		"env_file: bad.env":                   "bad.env:2: is not a valid env file",
		"env_file: long.env":                  "compose.yaml:2: services.web: must have at most 1000 variables",
		"env_file: bomb.env":                  "bomb.env: files and variables add more than",
		"\ninclude: [compose.yaml]":           "compose.yaml:5: include[0]: the file includes itself",
	} {
		_, _, err := render(t, newProject(map[string]string{
			"bomb.env":     "A=x\n" + strings.Repeat("A=$A$A\n", 60) + "A=",
			"long.env":     long,
			"bad.env":      "A=1\nB='hunter2",
			"compose.yaml": "services:\n  web:\n    image: web\n    " + line,
		}))

		if got := fmt.Sprint(err); !strings.HasPrefix(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: got %q, want %q without the value", line, got, want)
		}
	}
}

func TestARouteToAnUnknownServiceListsTheServices(t *testing.T) {
	_, _, err := render(t, newProject(map[string]string{
		"compose.yaml": "services: {front: {image: a}, db: {image: b}}",
		"routes":       "web shop.example.com",
	}))

	const want = `has no service "web": let --route name one of db, front`
	if got := fmt.Sprint(err); !strings.Contains(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestARouteReportsTheHostThatItsNamespaceMustAllow(t *testing.T) {
	for namespace, needsAllow := range map[string]bool{"": false, "default": false, "shop": true} {
		project := newProject(map[string]string{
			"compose.yaml": "services: {web: {image: a, expose: [80]}}",
			"routes":       "web shop.example.com",
		})
		project.Namespace = namespace

		_, findings, err := render(t, project)
		if err != nil || strings.Contains(findings, "allow.hosts") != needsAllow {
			t.Errorf("namespace %q: got %v and\n%s\nwant allow.hosts: %t", namespace, err, findings, needsAllow)
		}
	}
}

// Resources that name a missing namespace as text would take all of Terraform's slots while they wait for it.
func TestResourcesReferToACreatedNamespace(t *testing.T) {
	project := newProject(map[string]string{
		"compose.yaml": "services: {web: {image: a, expose: [80], volumes: [/data], environment: {PASSWORD: x}}}",
		"routes":       "web shop.example.com",
	})
	project.Namespace = "shop"
	project.CreatesNamespace = true

	config, findings, err := render(t, project)

	references := strings.Count(config, "= clusterd_namespace.shop.name")
	if err != nil || references != 5 || !strings.Contains(config, `{ hosts = ["shop.example.com"] }`) {
		t.Errorf("got %v and\n%s\nwant a namespace with the host, to which all five resources refer", err, config)
	}

	if strings.Contains(findings, "namespace") {
		t.Errorf("got\n%s\nwant no finding about the namespace", findings)
	}
}

func TestLinksOutOfTheProjectAreNotRead(t *testing.T) {
	outside := filepath.Join(t.TempDir(), "outside.env")
	if err := os.WriteFile(outside, []byte("A=leaked"), 0o600); err != nil {
		t.Fatal(err)
	}

	root, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	if err := root.Symlink(outside, "link.env"); err != nil {
		t.Skip("cannot create links:", err)
	}

	project := newProject(map[string]string{
		"compose.yaml": fmt.Sprintf("services: {web: {image: web, env_file: [link.env, %q, .]}}", outside),
	})
	project.Dir = root.FS()

	config, findings, err := render(t, project)
	if err != nil || strings.Contains(config, "leaked") || strings.Count(findings, "variables are left out") != 3 {
		t.Errorf("got %v and\n%s%s\nwant three findings and no variable", err, config, findings)
	}
}

func FuzzCompose(f *testing.F) {
	files := map[string]string{}

	for _, name := range []string{"shop", "merge", "mounts"} {
		archive, err := txtar.ParseFile(filepath.Join("testdata", name+".txtar"))
		if err != nil {
			f.Fatal(err)
		}

		f.Add(string(archive.Files[0].Data), "TAG=1")

		for _, file := range archive.Files {
			files[file.Name] = string(file.Data)
		}
	}

	delete(files, "compose.override.yaml")
	delete(files, "routes")

	f.Fuzz(func(t *testing.T, input, env string) {
		given := maps.Clone(files)
		given["compose.yaml"] = input
		given[".env"] = env

		config, findings, _ := render(t, newProject(given))

		// Placeholders are random, so this also finds those that were not replaced.
		if again, foundAgain, _ := render(t, newProject(given)); again != config || foundAgain != findings {
			t.Errorf("got\n%s%s\nand then\n%s%s", config, findings, again, foundAgain)
		}
	})
}
