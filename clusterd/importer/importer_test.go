package importer

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestUnusedKeysAreReportedWithTheLineOfTheirAnchor(t *testing.T) {
	r := NewResult()
	root := r.ParseYAML("in.yaml", []byte("base: &base\n  a: 1\n  b: 2\nweb:\n  <<: *base\n  a: 3\n  c: [x]\n"))[0]
	root.Get("base").Use()
	root.Get("web", "c") // looking at a key does not use it

	if got := root.Get("web", "a").Int(); got != 3 {
		t.Errorf("got a = %d, want 3", got)
	}

	r.ReportUnused(root, func(*Node) string { return "x" })

	want := "[in.yaml:3: web.b: left out: x in.yaml:7: web.c: left out: x]"
	if got := fmt.Sprint(r.Findings()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFindingsAreJoinedAndThoseAboutDataComeFirst(t *testing.T) {
	r := NewResult()
	r.Report(Position{"a", 1, "web.tty"}, "left out")
	r.Report(Position{"a", 2, "web.dns"}, "left out")
	r.Report(Position{"b", 3, "db.tty"}, "left out")
	r.ReportRisk(RiskSecurity, Position{"a", 4, "net"}, "open")
	r.ReportRisk(RiskData, Position{"a", 5, "x"}, "copy %s", Subject("x"))
	r.ReportRisk(RiskData, Position{"a", 6, "y"}, "copy %s", Subject("y"))
	r.ReportRisk(RiskData, Position{"a", 7, "z"}, "copy %s", Subject("y"))

	want := "[a:5: x: DATA: copy x, y (also at 6, 7) a:4: net: SECURITY: open " +
		"a:1: web.tty: left out (also at b:3) a:2: web.dns: left out]"
	if got := fmt.Sprint(r.Findings()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestLimitsAndLifetimesAreNoSecrets(t *testing.T) {
	for variable, isSecret := range map[string]bool{
		"API_KEY_RATE_LIMIT=100":          false,
		"RESET_TOKEN_TTL_SECONDS=900":     false,
		"JWT_TOKEN_EXPIRES_IN=7d":         false,
		"ACCESS_TOKEN_EXPIRE_MINUTES=30":  false,
		"RATE_LIMIT_PER_TOKEN=100/min":    false,
		"PASSWORD_MIN_CHARS=12":           false,
		"tokenTimeToLive=1h30m":           false,
		"LLM_MAX_TOKENS=4096":             false,
		"CLIENT_SECRET_MS=hunter2":        true,
		"MAX_API_TOKENS=hunter2":          true,
		"API_TOKENS=73920184":             true,
		"DB_PASSWORD=12345678":            true,
		"PASSWORD_MAX=hunter2":            true,
		"RATE_LIMIT_REDIS_PASSWORD=hunt2": true,
		"RATE_LIMIT_REDIS_PASSWORD=1234":  true,
		"TIME_TRACKER_SECRET=123456":      true,
		"REFRESH_TOKEN_SECRET=7d":         true,
	} {
		name, value, _ := strings.Cut(variable, "=")
		if got := IsSecretValue(name, value); got != isSecret {
			t.Errorf("%s: got secret: %t, want %t", variable, got, isSecret)
		}
	}
}

func TestInvalidYAMLFailsWithItsLineAndWithoutValues(t *testing.T) {
	bomb := "a0: &a0 [x, x, x, x, x, x, x, x]\n"
	for i := 1; i < 12; i++ {
		bomb += fmt.Sprintf("a%d: &a%d [%s]\n", i, i, strings.Repeat(fmt.Sprintf("*a%d, ", i-1), 8))
	}

	for name, test := range map[string]struct{ input, want string }{
		"syntax":    {"a: 1\nb: c: hunter2\n", "in.yaml:2: invalid YAML"},
		"alias":     {"a: 1\nb: *hunter2\n", "in.yaml:2: invalid YAML: the alias"},
		"tag":       {"a: 1\nb: !hunter2\n", "in.yaml:2: b: has an unknown tag"},
		"duplicate": {"a: 1\na: hunter2\n", "in.yaml:2: a: is also set in line 1"},
		"recursion": {"a: &a [*a, *a]\n", "more than 100 levels"},
		"bomb":      {bomb, "expands to more than"},
		"flat":      {"[" + strings.Repeat("1,", MaxValues+1) + "]", "in.yaml: the input has more than 500000 values"},
		"tab":       {"a:\n\tb: hunter2\n", "indented with a tab"},
		"late tab":  {"a:\n  b: 1\n\tc: hunter2\n", "tab"},
		"Latin-1":   {"a: 1\nb: hunter2\xf6\n", "in.yaml: line 2 is in an unsupported encoding"},
	} {
		t.Run(name, func(t *testing.T) {
			r := NewResult()
			documents := r.ParseYAML("in.yaml", []byte(test.input))

			got := fmt.Sprint(r.Err())
			if documents != nil || !strings.Contains(got, test.want) || strings.Contains(got, "hunter2") {
				t.Errorf("got %d documents and %q, want none and %q", len(documents), got, test.want)
			}
		})
	}
}

func TestValuesAreCountedBeforeTheyAreParsed(t *testing.T) {
	for _, text := range []string{
		"- 1\n- - 2\n  - 3\n-\n- a-b - c",
		"a: 1\nb:\n  c: http://d:80/e, f\n? g\n",
		`{"a":[1,2,{"b":[]}],"c":{},"d":"e,\",[f"}`,
		"a: [1, b: 2, [c], 'd, e',]\nf: {g, h: i}",
		"a: it's # b: 1, - c\n# - d\ne: say \"f\ng: 'h'': i\n  - j'",
		"- a: |\n    b: [1, 2]\n\n    - \"c\n  d: >-\n   e: 1\n- f: |\n- g",
		"a: &b [1, 2]\nc: !!str 'd: e'\nf: ${G:-[h]}",
		"--- [1, 2]\n---\n---\n---\n---\na",
	} {
		r := NewResult()
		r.ParseYAML("in.yaml", []byte(text))

		// The estimate may lack the root, and a pair in a list.
		if got, want := estimateValues(text), r.nodes; r.Err() != nil || got > want || got < want-2 {
			t.Errorf("%q: got %d values and the error %v, want %d", text, got, r.Err(), want)
		}
	}
}

func TestSecretsAreFoundInTexts(t *testing.T) {
	for text, want := range map[string]string{
		"postgres://app:p@ss/w@db:5432/app":             "p@ss/w",
		"jdbc:mysql://db/app?user=a&password=hunter2":   "hunter2",
		"Server=db;Password=hunter2":                    "hunter2",
		"redis-server --appendonly yes --requirepass x": "x",
		"mysqladmin ping -h db -phunter2":               "hunter2",
		"redis-cli -a 'two words' ping":                 "two words",
		"curl -fu admin:hunter2 localhost":              "hunter2",
		"curl -H 'Authorization: Bearer abc' localhost": "abc",
		`{"apiKey": "abc"}`:                             "abc",
		"id 0123456789abcdef0123456789abcdef":           "0123456789abcdef0123456789abcdef",
		"jdbc:mysql://db/a?password=x&ssl=true&token=y": "xy",
		"Name=a;AccountKey=x;Suffix=b":                  "x",
		"Server=db;Pwd=two words;Encrypt=true":          "two words",
		"Server=db;Password={a;b};User Id=sa":           "{a;b}",
		"run --password=a;b&c":                          "a;b&c",
		"jdbc:oracle:thin:scott/tiger@db:1521/a":        "tiger",
		"https://a.example.com/b?sv=1&sig=x&se=2":       "x",
		"https://hooks.slack.com/services/T0/B0/x":      "T0/B0/x",
		"https://discord.com/api/webhooks/1/x":          "1/x",
		"https://api.telegram.org/bot1:x/getMe":         "1:x",
		"mc alias set a http://minio:9000 admin x; ls":  "x",
		"broker=guest:x@queue:5672":                     "x",
		"nginx:1@sha256:12345678":                       "",
		"htpasswd -bc /etc/users a x; ls":               "x",
		"htpasswd -nbB a x >/etc/users":                 "x",
		"rabbitmqctl add_user a x":                      "x",
		"echo 'root:x' | chpasswd":                      "x",
		`<property name="password" value="x"/>`:         "x",
		"- name: DB_PASSWORD\n  value: x\n":             "x",
		"define('DB_PASSWORD', 'x');":                   "x",
		`{\"password\":\"x\"}`:                          "x",
		"password: two words # comment\n":               "two words",
		"password: |\n  x\nuser: a\n":                   "x",
		"DB_PASS_PROD=x ENCRYPTION_KEY_V2=y A_PSWD=z":   "xyz",
		"AUTH_USERS=x AUTHCODE=y TS_AUTHKEY=z":          "xyz",
		"redis-server --requirepass $REDIS_PASSWORD":    "",
		"--password-file /run/db --token-ttl=5m":        "",
		"http://web:8080/users/a":                       "",
		"mysqld --default-authentication-plugin=native": "",
		"url: http://shop-auth:9999/verify":             "",
		"url: http://token:9999/x@shop":                 "9999/x@shop",
		"  password = Tr0ub(4dor)":                      "Tr0ub(4dor)",
		`test -n "${SECRET_KEY:-}"`:                     "",
		"# Auth: /v1/verify":                            "",
		"sed '/- key:[[:space:]]*$/d'":                  "",
		"  password: process.env.DB_PASSWORD,":          "",
		"if token == nil then":                          "",
		"const token = readToken(request)":              "",
		"ALTER USER a WITH PASSWORD :'pgpass';":         "",
		"host ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOM":  "",
	} {
		got := ""
		for _, s := range findSecrets(text) {
			got += text[s.start:s.end]
		}

		if got != want {
			t.Errorf("%s: got the secret %q, want %q", text, got, want)
		}
	}
}

// A search that reads the rest of the line again for each parameter returns a span for each, after minutes.
func TestTheRestOfALineWithTooManyParametersIsOneSecret(t *testing.T) {
	for _, parameter := range []string{"&a=b", "&token=b"} {
		text := "url?x=y" + strings.Repeat(parameter, 2000) + "&password=hunter2"

		spans := findSecrets(text)
		if len(spans) == 0 || len(spans) > 200 || spans[len(spans)-1].end != len(text) {
			t.Errorf("%s: got %d secrets, want a few, of which the last has the password", parameter, len(spans))
		}
	}
}

func TestSecretsOfContainersBecomeVariables(t *testing.T) {
	r := NewResult()
	app := api.Apps.Make()
	app.Meta.Name = "web"
	app.Spec.Image = "web:" + r.Declare(Position{}, Variable{Name: "VERSION", Default: new("1")})
	app.Spec.Env = map[string]string{"PASSWORD": "hunter2", "URL": "db://a:hunter2@db", "COPY": "hunter2"}
	app.Spec.Args = []string{"--token", "two words", "$" + r.Declare(Position{}, Variable{Name: "x"}), "${y}"}
	app.Spec.Health = &api.Health{Exec: []string{"redis-cli", "-a", "hunter2", "a b"}}
	r.Add(Position{File: "in.yaml", Line: 1}, app)

	if err := r.Finish(); err != nil {
		t.Fatal(err)
	}

	var out strings.Builder
	if err := r.Print(&out); err != nil {
		t.Fatal(err)
	}

	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{
		`image = "web:${var.var_version}"`,
		`URL = "db://a:$(COPY)@db"`,
		`COPY = clusterd_secret.web.refs["COPY"]`,
		`WEB_TOKEN = var.web_token`,
		`["--token", "$(WEB_TOKEN)", "${"$"}${var.x}", "$${y}"]`,
		`"redis-cli -a \"$COPY\" 'a b'"`,
		`variable "password" { type = string sensitive = true ephemeral = true }`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got\n%s\nwant it to contain %s", &out, want)
		}
	}

	if strings.Contains(got, "hunter2") || strings.Contains(got, "words") {
		t.Errorf("got a secret in\n%s", &out)
	}
}

func TestASecretIsPrintedOnlyIfItConsistsOfReferences(t *testing.T) {
	for text, isHidden := range map[string]bool{
		"$(A)":         false,
		"$(A):$(B)":    false,
		"$(A):hunter2": true,
		"hunter2/$(A)": true,
		"$(hunter2":    true,
		"$$(hunter2)":  true,
	} {
		r := NewResult()

		if got := r.Hide(Position{}, "web", "PASSWORD", text); r.HasPlaceholder(got) != isHidden {
			t.Errorf("%s: got %s, want it hidden: %t", text, got, isHidden)
		}
	}
}

func TestNamesBecomeValidAndStayDistinct(t *testing.T) {
	r := NewResult()

	var got []string
	for _, name := range []string{"my_db", "my-db", "my_db", "1st", "__"} {
		got = append(got, r.MapName(api.Apps.Ref("", name)))
	}

	if want := "[my-db my-db-2 my-db x-1st x]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

// Placeholders are random. One that ended with pwd would turn the port in ${HOST}:5432 into a secret.
func TestPlaceholdersCannotSpellTheNameOfASecret(t *testing.T) {
	for range 100 {
		placeholder := NewResult().Declare(Position{}, Variable{Name: "HOST"})
		if strings.ContainsAny(placeholder, "aeioup") {
			t.Fatalf("got the placeholder %s, want no vowel and no p: each name of a secret has one", placeholder)
		}
	}
}

func TestPostgres18GetsAVolumeUnlessItsDataIsOnAMount(t *testing.T) {
	for dir, want := range map[string]string{"": "[/var/lib/postgresql]", "/data/pg": "[]"} {
		c := api.Container{
			Image:  "postgres:18",
			Env:    map[string]string{"PGDATA": dir},
			Mounts: map[string]api.Mount{"/data": {Volume: "db"}},
		}

		if got := fmt.Sprint(NewResult().ListUnmountedVolumes(c)); got != want {
			t.Errorf("PGDATA=%s: got %s, want %s", dir, got, want)
		}
	}
}
