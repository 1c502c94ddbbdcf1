package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"golang.org/x/tools/txtar"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

// canary is in each secret of the test inputs, in plain text or as base64 text.
const canary = "canary"

// translate returns the configuration and the findings for a file.
func translate(t *testing.T, input string) (printed, findings string, err error) {
	t.Helper()

	result, err := Import([]File{{Name: "in.yaml", Data: []byte(input)}}, Options{})
	if err != nil {
		return "", "", err
	}

	var out, report strings.Builder
	if err := result.Print(&out); err != nil {
		t.Fatal(err)
	}

	for _, finding := range result.Findings() {
		fmt.Fprintln(&report, finding)
	}

	return out.String(), report.String(), nil
}

// readInput returns the manifests of an archive in testdata.
func readInput(tb testing.TB, name string) string {
	tb.Helper()

	archive, err := txtar.ParseFile(filepath.Join("testdata", name+".txtar"))
	if err != nil {
		tb.Fatal(err)
	}

	return string(archive.Files[0].Data)
}

func TestManifestsGiveTheirGoldenConfiguration(t *testing.T) {
	golden.Plans(t, "testdata", func(t *testing.T, given map[string][]byte) string {
		printed, findings, err := translate(t, string(given["in.yaml"]))
		if err != nil {
			t.Fatal(err)
		}

		return printed + "\n" + findings
	})
}

const podWithEnv = `apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: web, image: web, env: [%s]}]}
`

func TestPrivateLoadBalancersGetNoExternalAddress(t *testing.T) {
	const service = `---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {%s}}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}], %s}
`

	for _, c := range []struct {
		annotations, spec string
		isPublic          bool
	}{
		{"", "", true},
		{"", "loadBalancerIP: 203.0.113.1", true},
		{"", "loadBalancerIP: 10.0.0.1", false},
		{"metallb.io/loadBalancerIPs: '203.0.113.1, fd00::1'", "", false},
		{awsPrefix + "type: nlb", "", true},
		{awsPrefix + "type: nlb-ip", "", false},
		{awsPrefix + "type: external", "", false},
		{awsPrefix + "type: external, " + awsPrefix + "scheme: internet-facing", "", true},
	} {
		printed, findings, err := translate(t, fmt.Sprintf(podWithEnv+service, "", c.annotations, c.spec))

		isPublic := strings.Contains(printed, "external")
		if err != nil || isPublic != c.isPublic || strings.Contains(findings, "SECURITY") == c.isPublic {
			t.Errorf("%+v: got %v and\n%s%s", c, err, printed, findings)
		}
	}
}

func TestNoSecretIsPrinted(t *testing.T) {
	input := readInput(t, "secrets")

	check := func(input string) {
		printed, findings, err := translate(t, input)

		printed += fmt.Sprint(findings, err)
		if strings.Contains(printed, canary) || strings.Contains(printed, "Y2FuYXJ5") {
			t.Fatalf("got a secret in\n%s\nfor\n%s", printed, input)
		}
	}

	check(input)

	// Errors must not quote secrets either, so each line with one is damaged in several ways.
	for line := range strings.Lines(input) {
		if !strings.Contains(line, canary) && !strings.Contains(line, "Y2FuYXJ5") {
			continue
		}

		for _, damage := range []string{": [", ": *", ": !", `: "`, ": {a: "} {
			check(strings.Replace(input, line, strings.Replace(line, ": ", damage, 1), 1))
		}

		check(strings.Replace(input, line, line+line, 1))
	}
}

const (
	pod        = "apiVersion: v1\nkind: Pod\nmetadata: {name: web, labels: {app: web}}\nspec:\n  containers:\n"
	webPod     = pod + "  - {name: web, image: nginx}\n"
	webService = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {selector: {app: web}, ports: [{port: 80}]}\n"
)

func TestInvalidInputFailsWithItsLine(t *testing.T) {
	for name, test := range map[string]struct{ input, want string }{
		"no object":      {"replicas: 1\n", "in.yaml:1: is not an object of Kubernetes"},
		"nothing":        {"# empty\n", "nothing to import"},
		"no name":        {"apiVersion: v1\nkind: Secret\nmetadata: {}\n", "in.yaml:3: metadata: must have a name"},
		"no template":    {"apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a}\nspec: {}\n", "in.yaml:4: spec: must"},
		"no image":       {pod + "  - name: web\n", "in.yaml:6: spec.containers[0]: must have image"},
		"wrong type":     {webPod + "  volumes: data\n", "in.yaml:7: spec.volumes: must be a list"},
		"duplicate key":  {webPod + "kind: Job\n", "in.yaml:7: kind: is also set in line 2"},
		"duplicate":      {webPod + "---\n" + webPod, "in.yaml:10: metadata.name: Pod web is also declared at in.yaml:1"},
		"template":       {pod + "  - image: {{ .Values.image }}\n", "in.yaml:6"},
		"unknown volume": {pod + "  - {name: a, image: b, volumeMounts: [{name: c, mountPath: /d}]}\n", "in.yaml:6"},
		"quantity":       {pod + "  - {name: a, image: b, resources: {limits: {memory: 1GB}}}\n", "in.yaml:6"},
		"base64":         {"apiVersion: v1\nkind: Secret\nmetadata: {name: a}\ndata: {b: '!'}\n", "in.yaml:4: data.b"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, _, err := translate(t, test.input); !strings.Contains(fmt.Sprint(err), test.want) {
				t.Errorf("got the error %v, want %s", err, test.want)
			}
		})
	}
}

func formatIngress(name, annotations, spec, path string) string {
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s, annotations: {%s}}
spec:
  %s
  rules:
  - host: example.com
    http: {paths: [{%s, backend: {service: {name: web, port: {number: 80}}}}]}
`, name, strings.ReplaceAll(annotations, "nginx/", nginxPrefix), spec, path)
}

func TestRouteRefusesAllClientsIfAProtectionIsNotTranslated(t *testing.T) {
	const (
		root   = "path: /, pathType: Prefix"
		allow  = "nginx/whitelist-source-range: 10.0.0.0/8"
		scheme = "alb.ingress.kubernetes.io/scheme: internet-facing"
	)

	open := formatIngress("open", "", "", root)
	admin := formatIngress("admin", allow, "", "path: /admin, pathType: Prefix")
	annotate := func(annotations string) string { return formatIngress("a", annotations, "", root) }

	for name, test := range map[string]struct {
		input    string
		isClosed bool
	}{
		"no protection":    {open, false},
		"public class":     {formatIngress("a", "", "ingressClassName: nginx", root), false},
		"allow list":       {annotate(allow), false},
		"internal class":   {formatIngress("a", "", "ingressClassName: nginx-internal", root), true},
		"unknown class":    {annotate("kubernetes.io/ingress.class: tailscale"), true},
		"default of ALB":   {formatIngress("a", "", "ingressClassName: alb", root), true},
		"outside auth":     {annotate("nginx/auth-url: 'https://sso.example.com/'"), true},
		"digest":           {annotate("nginx/auth-type: digest, nginx/auth-secret: users"), true},
		"certificates":     {annotate("nginx/auth-tls-secret: ca"), true},
		"snippet":          {annotate("nginx/server-snippet: 'deny all;'"), true},
		"invalid list":     {annotate("nginx/whitelist-source-range: office"), true},
		"earlier prefix":   {annotate("ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8"), true},
		"other controller": {annotate("traefik.ingress.kubernetes.io/router.middlewares: sso"), true},
		"redirect":         {annotate("nginx/permanent-redirect: 'https://example.org'"), true},
		"scheme and class": {formatIngress("a", scheme, "ingressClassName: alb-internal", root), true},
		"public ALB":       {formatIngress("a", scheme, "ingressClassName: alb", root), false},
		"protected prefix": {open + admin, false},
		"ignored case":     {annotate("nginx/use-regex: 'True'") + admin, true},
		"same path":        {open + annotate(allow), true},
		"wider prefix":     {open + formatIngress("a", allow, "", "path: /admin"), true},
		"invalid pattern":  {open + formatIngress("a", allow+", nginx/use-regex: 'true'", "", "path: '/(?!a)'"), true},
	} {
		t.Run(name, func(t *testing.T) {
			printed, findings, err := translate(t, webPod+"---\n"+webService+test.input)
			if err != nil {
				t.Fatal(err)
			}

			isClosed := regexp.MustCompile(`deny += \["0.0.0.0/0", "::/0"\]`).MatchString(printed)
			if isClosed != test.isClosed || strings.Contains(findings, "SECURITY") != test.isClosed {
				t.Errorf("got\n%s\n%s\nwant closed = %t, with a finding about it", printed, findings, test.isClosed)
			}
		})
	}
}

func TestRouteRefusesAllClientsIfItsServiceHasAProtection(t *testing.T) {
	for annotation, isClosed := range map[string]bool{
		"cloud.google.com/backend-config":     true,
		"alb.ingress.kubernetes.io/auth-type": true,
		"konghq.com/plugins":                  true,
		"haproxy.org/allow-list":              true,
		"konghq.com/protocol":                 false,
		"example.com/source":                  false,
	} {
		service := strings.Replace(webService, "name: web", "name: web, annotations: {"+annotation+": a}", 1)

		printed, findings, err := translate(t, webPod+"---\n"+service+formatIngress("a", "", "", "path: /"))
		if err != nil || strings.Contains(printed, "deny") != isClosed {
			t.Errorf("%s: got %v and\n%s%s\nwant closed = %t", annotation, err, printed, findings, isClosed)
		}
	}
}

func TestAnnotationsAreKeptOrReported(t *testing.T) {
	const (
		deny = "nginx/denylist-source-range: 10.0.0.0/8"
		cors = "nginx/enable-cors: 'True', nginx/cors-allow-origin: 'https://a.example'"
	)

	for name, test := range map[string]struct{ annotations, want string }{
		"deny list of a closed route": {deny + ", nginx/server-snippet: a", "set deny to this list"},
		"only a deny list":            {deny, "the route serves all clients"},
		"canary":                      {"nginx/canary: 'True'", "left out: for a canary"},
		"defaults of CORS":            {cors, "allows all methods and headers"},
		"no credentials": {
			cors + ", nginx/cors-allow-credentials: 'False'",
			`{ origins = ["https://a.example"] }`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			checkContains(t, webPod+"---\n"+webService+formatIngress("a", test.annotations, "", "path: /"), test.want)
		})
	}
}

func TestSettingsThatARouteCannotKeepAreReported(t *testing.T) {
	login := func(query string) string {
		const options = "nginx/auth-url: 'http://web.default.svc/', nginx/auth-signin: 'https://$host/start?%s'"
		return formatIngress("a", fmt.Sprintf(options, query), "", "path: /")
	}

	certified := func(name string) string {
		return "---\n{apiVersion: v1, kind: Secret, metadata: {name: " + name + "}, stringData: {tls.crt: pem}}\n" +
			formatIngress(name, "", "tls: [{secretName: "+name+"}]", "path: /"+name)
	}

	usual := login("rd=$escaped_request_uri")
	plain := formatIngress("plain", "nginx/ssl-redirect: 'false'", "", "path: /plain")
	fallback := formatIngress("a", "", "defaultBackend: {service: {name: web, port: {number: 80}}}", "path: /")

	for name, test := range map[string]struct{ input, want string }{
		"fixed page after the login": {login("rd=/home"), "the query is left out"},
		"parameter of the login":     {login("rd=$request_uri&tenant=a"), "the query is left out"},
		"HTTP in the first Ingress":  {plain + usual, "another ssl-redirect"},
		"HTTP in the second Ingress": {usual + plain, "another ssl-redirect"},
		"two certificates":           {certified("a") + certified("b"), "its certificate is left out"},
		"default backend":            {fallback, "serves only the hosts of this Ingress"},
	} {
		t.Run(name, func(t *testing.T) {
			backend := webPod + "---\n" + webService
			checkContains(t, backend+test.input, test.want)

			findings := checkContains(t, backend+usual+certified("b"), "/start")
			if strings.Contains(findings, test.want) {
				t.Errorf("got\n%s\nwant no such finding for the usual settings", findings)
			}
		})
	}
}

func TestAutoscalerKeepsAWindowOfZero(t *testing.T) {
	checkContains(t, `
apiVersion: apps/v1
kind: Deployment
metadata: {name: a}
spec: {template: {spec: {containers: [{name: a, image: a, resources: {requests: {cpu: 1}}}]}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: a}
spec:
  scaleTargetRef: {kind: Deployment, name: a}
  maxReplicas: 2
  behavior: {scaleDown: {stabilizationWindowSeconds: 0}}`, `down_window = "0s"`)
}

func TestRegularExpressionBecomesAPatternWithARewrite(t *testing.T) {
	input := formatIngress("a", "nginx/use-regex: 'true', nginx/rewrite-target: /users/$1", "", "path: '/u/([^/]+)$'")

	printed, findings, err := translate(t, webPod+"---\n"+webService+input)

	got := strings.Join(strings.Fields(printed), " ")
	if !strings.Contains(got, `pattern = "^/u/([^/]+)$"`) || !strings.Contains(got, `{ path = "/users/$1" }`) {
		t.Errorf("got\n%s\n%s\nand the error %v, want a rule with a pattern and a rewrite", printed, findings, err)
	}
}

// checkContains checks that the configuration or the findings for an input have a text. It returns the findings.
func checkContains(t *testing.T, input, want string) string {
	t.Helper()

	printed, findings, err := translate(t, input)
	if got := strings.Join(strings.Fields(printed+findings), " "); !strings.Contains(got, want) {
		t.Errorf("got %v and\n%s%s\nwant %s", err, printed, findings, want)
	}

	return findings
}

func TestReferencesExpandAsInKubernetes(t *testing.T) {
	for text, want := range map[string]string{
		"$(A)$(A)$":     "$(A)$(A)$",
		"$$(A)":         "$$(A)",
		"$$$$(A)":       "$$$(A)",
		"$$(date +%s)":  "$(date +%s)",
		"kill $$$$ $$A": "kill $$ $A",
		"$(ps $$)":      "$(ps $$)",
		"$(cat $(A))":   "$(cat $$(A))",
		"$(hostname)":   "$$(hostname)",
		"$( $$":         "$( $",
	} {
		input := pod + "  - {name: a, image: a, env: [{name: A, value: a}], args: ['" + text + "']}"

		if findings := checkContains(t, input, `args = ["`+want+`"]`); strings.Contains(findings, "args") {
			t.Errorf("%s: got\n%s\nwant no finding about args", text, findings)
		}
	}
}

func TestReferencesThatExpandDifferentlyAreReported(t *testing.T) {
	const (
		a = "{name: A, value: a}, "
		b = "{name: B, value: $(A)}, "
	)

	for name, test := range map[string]struct{ keys, want string }{
		"later variable": {"env: [" + b + a + "]", "env[0].value: has $(NAME) without"},
		"image":          {"env: [{name: PATH, value: '/a:$(PATH)'}]", "env[0].value: has $(NAME) without"},
		"service link":   {"args: [$(DB_SERVICE_HOST)]", "args[0]: has $(NAME) without"},
		"dollar sign":    {"env: [" + a + "], args: [$$$(A)]", "args[0]: has a dollar sign"},
		"extended":       {"env: [" + a + "{name: A, value: $(A)b}]", "env[1]: replaces an earlier"},
		"replaced":       {"env: [" + a + b + a + "]", "env[2]: replaces an earlier"},
		"probe":          {"env: [" + a + "], startupProbe: {exec: {command: [$(A)]}}", "command[0]: has $(NAME)"},
	} {
		t.Run(name, func(t *testing.T) { checkContains(t, pod+"  - {name: a, image: a, "+test.keys+"}", test.want) })
	}
}

func TestProbesUnescapeDollarSigns(t *testing.T) {
	checkContains(t, pod+"  - {name: a, image: a, startupProbe: {exec: {command: [$$A]}}}", `exec = ["$A"]`)
}

func TestSettingsOfContainersAreKeptOrReported(t *testing.T) {
	const sidecar = webPod + "  - name: b\n    image: b\n    "

	for name, test := range map[string]struct{ input, want string }{
		"delay of readiness": {
			sidecar + "readinessProbe: {tcpSocket: {port: 1}, initialDelaySeconds: 9}",
			`delay = "9s"`,
		},
		"delay of a command for liveness": {
			sidecar + "readinessProbe: {exec: {command: [up]}}\n    " +
				"livenessProbe: {exec: {command: [up]}, initialDelaySeconds: 60}",
			`{ exec = ["up"], delay = "1m", interval = "10s" }`,
		},
		"delay beyond the deadline": {
			sidecar + "readinessProbe: {tcpSocket: {port: 1}, initialDelaySeconds: 300}",
			`deadline = "15m"`,
		},
		"key of a merged probe": {
			sidecar + "readinessProbe: {tcpSocket: {port: 1}}\n    livenessProbe: {tcpSocket: {port: 1, host: db}}",
			"tcpSocket.host: left out",
		},
		"kernel parameter as a path": {
			webPod + "  securityContext: {sysctls: [{name: kernel/shm_rmid_forced, value: '1'}]}",
			`"kernel.shm_rmid_forced" = 1`,
		},
		"pull policies": {sidecar + "imagePullPolicy: Never", "Never is left out"},
		"port name in two containers": {pod + `
  - {name: a, image: a, ports: [{name: http, containerPort: 1}]}
  - {name: b, image: b, ports: [{name: http, containerPort: 2}], readinessProbe: {tcpSocket: {port: http}}}`,
			`ready = { tcp = true, interval = "10s" }`,
		},
		"file in a later directory": {sidecar + `
    volumeMounts: [{name: inner, mountPath: /etc/a, subPath: a}, {name: outer, mountPath: /etc}]
  volumes:
  - {name: inner, configMap: {name: inner}}
  - {name: outer, configMap: {name: outer, items: [{key: a, path: a}]}}`,
			`config = "inner/a"`,
		},
		"index in an init container": {
			formatJob(
				"completionMode: Indexed",
				"containers: [{name: a, image: a}], initContainers: [{name: b, image: a}]",
			),
			`name = "b", env = { JOB_COMPLETION_INDEX = "$(CLUSTERD_INDEX)" }`,
		},
		"scratch space of a retry": {
			formatJob("", `restartPolicy: OnFailure, volumes: [{name: v}],
				containers: [{name: a, image: a, volumeMounts: [{name: v, mountPath: /v}]}]`),
			"each retry is a new pod, with empty scratch space",
		},
	} {
		t.Run(name, func(t *testing.T) { checkContains(t, test.input, test.want) })
	}
}

func formatJob(spec, pod string) string {
	return fmt.Sprintf("apiVersion: batch/v1\nkind: Job\nmetadata: {name: a}\nspec:\n  %s\n  template: {spec: {%s}}\n",
		spec, strings.ReplaceAll(pod, "\n", ""))
}

// importPod returns the pod template of the last object of an input, and the findings.
func importPod(t *testing.T, input string) (template api.PodTemplate, findings string) {
	t.Helper()

	result, err := Import([]File{{Name: "in.yaml", Data: []byte(input)}}, Options{})
	if err != nil {
		t.Fatal(err)
	}

	last := result.Objects()[len(result.Objects())-1]
	if job, isJob := last.(*api.Job); isJob {
		return job.Spec.PodTemplate, fmt.Sprint(result.Findings())
	}

	return last.(*api.App).Spec.PodTemplate, fmt.Sprint(result.Findings())
}

func TestAllContainersOfAJobRunToTheirEnd(t *testing.T) {
	template, findings := importPod(t, formatJob("", `
		initContainers: [{name: wait, image: wait}, {name: proxy, image: proxy, restartPolicy: Always}],
		containers: [{name: dump, image: dump}, {name: pack, image: pack}, {name: upload, image: upload}]`))

	var steps []string
	for _, step := range template.Init {
		steps = append(steps, step.Image)
	}

	got := fmt.Sprint(append(steps, template.Image), importer.SortedKeys(template.Sidecars))
	if want := "[wait dump pack upload] [proxy]"; got != want {
		t.Errorf("got the steps and sidecars %s, want %s", got, want)
	}

	for _, want := range []string{"DATA: the containers of the job run one after another", "before the sidecars start"} {
		if !strings.Contains(findings, want) {
			t.Errorf("got %s, want %q", findings, want)
		}
	}
}

func TestOnlyANativeSidecarHoldsTheMainContainerBack(t *testing.T) {
	const probes = "startupProbe: {exec: {command: [up]}, failureThreshold: 60}, livenessProbe: {exec: {command: [ok]}}"

	template, _ := importPod(t, webPod+"  - {name: second, image: b, "+probes+"}\n"+
		"  initContainers: [{name: native, image: c, restartPolicy: Always, "+probes+"}]")

	if template.Sidecars["native"].Health.Start == nil {
		t.Error("got no start check for the native sidecar, want one")
	}

	second := template.Sidecars["second"].Health
	if second.Start != nil || second.Live.Delay != "10m" || second.Ready.Exec[0] != "up" {
		t.Errorf("got %+v, want no start check, and its effects on liveness and readiness", second)
	}
}

func TestHostDirectoriesKeepTheirWritersAndTheirSpread(t *testing.T) {
	const pod = `
      volumes: [{name: data, hostPath: {path: /srv/%s}}]
      containers: [{name: main, image: main, volumeMounts: [{name: data, mountPath: /data}]}]
`

	printed, findings, err := translate(t, fmt.Sprintf(`
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  template:
    spec:`+pod+`---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template:
    spec:`+pod+`---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cache}
spec:
  replicas: 2
  template:
    metadata: {labels: {app: cache}}
    spec:
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, labelSelector: {matchLabels: {app: cache}}}`+pod,
		"wiki", "wiki", "cache"))
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{`writers = "node"`, "deletion_protection = false"} {
		if strings.Count(strings.Join(strings.Fields(printed), " "), want) != 1 {
			t.Errorf("want %s once, got:\n%s", want, printed)
		}
	}

	if want := "DATA: pods of app/cache can move"; !strings.Contains(findings, want) {
		t.Errorf("got the findings:\n%swant %q", findings, want)
	}
}

func TestEachContainerGetsTheHostAliases(t *testing.T) {
	template, _ := importPod(t, webPod+"  - {name: b, image: b}\n  initContainers: [{name: c, image: c}]\n"+
		"  hostAliases: [{ip: 10.0.0.7, hostnames: [mail, smtp]}, {ip: '::1', hostnames: [self]}]")

	for name, container := range template.All() {
		if got, want := container.Files["/etc/hosts"].Content, "10.0.0.7 mail smtp\n::1 self\n"; got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestVariablesGetTheResourcesOfContainers(t *testing.T) {
	const containers = `  - name: a
    image: a
    resources: {requests: {cpu: 250m}, limits: {cpu: 1.1, memory: 64Mi}}
    env: [{name: A, valueFrom: {resourceFieldRef: {%s}}}]
  - {name: b, image: b, resources: {limits: {cpu: 3}}}`

	for reference, want := range map[string]string{
		"resource: limits.cpu":                        "2",
		"resource: limits.cpu, divisor: 1m":           "1100",
		"resource: requests.cpu, divisor: 1m":         "250",
		"resource: limits.memory, divisor: '0'":       "67108864",
		"resource: limits.memory, divisor: 1M":        "68",
		"resource: requests.memory, divisor: 1Mi":     "64",
		"resource: limits.cpu, containerName: b":      "3",
		"resource: requests.memory, containerName: b": "0",
		"resource: limits.memory, containerName: b":   "",
		"resource: limits.ephemeral-storage":          "",
	} {
		template, findings := importPod(t, pod+fmt.Sprintf(containers, reference))

		if got := template.Env["A"]; got != want || strings.Contains(findings, "valueFrom: left out") != (want == "") {
			t.Errorf("%s: got %q and %s, want %q", reference, got, findings, want)
		}
	}
}

func formatConfigMap(key, text string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {%s: %q}}\n---\n", key, text)
}

func TestAGuessChangesNoFile(t *testing.T) {
	const id = "5d41402abc4b2a76b9719d911017c592"

	for text, isHidden := range map[string]bool{
		`{"uid":"` + id + `"}`:         false,
		`{"$$hashKey": "object:257"}`:  false,
		`{"key": "instance"}`:          false,
		"partition_key = customer":     false,
		id:                             true, // a variable, and no file
		"key = " + id:                  true,
		"api_key = hunter2":            true,
		"secret_key = hunter2":         true,
		"password = " + id:             true,
		"dsn = db://a:" + id + "@db/a": true,
	} {
		printed, findings, err := translate(t, formatConfigMap("a.json", text))
		if err != nil || strings.Contains(printed, "variable") != isHidden {
			t.Errorf("%s: got %v and\n%s\nwant a variable: %t", text, err, printed, isHidden)
		}

		if strings.Contains(findings, "SECURITY: check a.json (from line 1)") == isHidden {
			t.Errorf("%s: got\n%s\nwant a finding about the guess: %t", text, findings, !isHidden)
		}
	}
}

func TestTextsThatTerraformChangesAreKeptOrReported(t *testing.T) {
	const (
		text      = "Ko\u0308ln"
		container = pod + "  - {name: a, image: a, "
	)

	config := formatConfigMap("CITY", text)

	for name, test := range map[string]struct{ input, want string }{
		"file":          {config, `binary_data = { CITY = "S2/MiGxu" }`},
		"config in env": {config + container + "envFrom: [{configMapRef: {name: a}}]}", "converts data.CITY"},
		"env":           {container + "env: [{name: A, value: " + text + "}]}", "converts env.A of app/web"},
		"argument":      {container + "args: [" + text + "]}", "converts args[0] of app/web"},
		"value of a secret": {
			"{apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {b: " + text + "}}",
			"converts var.a_b",
		},
	} {
		t.Run(name, func(t *testing.T) { checkContains(t, test.input, test.want) })
	}
}

func TestOnlyTheManifestsOfADirectoryAreRead(t *testing.T) {
	dir := t.TempDir()

	tree := fstest.MapFS{"a.yaml": {}, "sub/b.json": {}, ".git/c.yaml": {}, "README.md": {}}
	if err := os.CopyFS(dir, tree); err != nil {
		t.Fatal(err)
	}

	if files, err := ReadPath(dir); err != nil || len(files) != 2 {
		t.Errorf("got %v and the error %v, want a.yaml and sub/b.json", files, err)
	}
}

func TestDirectoryOfAChartIsRefused(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Chart.yaml"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := ReadPath(dir); !strings.Contains(fmt.Sprint(err), "helm template") {
		t.Errorf("got the error %v, want one that names helm template", err)
	}
}

func FuzzKubernetes(f *testing.F) {
	for _, name := range []string{"access", "dump", "pods", "secrets", "shop"} {
		input := readInput(f, name)
		f.Add(input)

		for document := range strings.SplitSeq(input, "---\n") {
			f.Add(document)
		}
	}

	f.Fuzz(func(t *testing.T, input string) {
		printed, findings, err := translate(t, input)
		if err != nil {
			if !strings.HasPrefix(err.Error(), "in.yaml:") && !strings.Contains(err.Error(), "nothing to import") {
				t.Fatalf("got an error without a line: %v", err)
			}

			return
		}

		if _, problems := hclsyntax.ParseConfig([]byte(printed), "main.tf", hcl.InitialPos); problems.HasErrors() {
			t.Fatalf("got invalid HCL: %v\n%s", problems, printed)
		}

		if again, findingsAgain, _ := translate(t, input); again != printed || findingsAgain != findings {
			t.Fatalf("got\n%s%s\nand then\n%s%s", printed, findings, again, findingsAgain)
		}
	})
}
