//go:build unix

package controller

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"runtime"
	"slices"
	"sort"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// smallestSpecs has the attributes that each kind requires.
var smallestSpecs = map[string]string{
	"App":          `"image":"good:1"`,
	"Job":          `"image":"good:1"`,
	"Network":      `"acme":{"email":"a@example.com"}`,
	"Volume":       `"size":"1Gi"`,
	"Service":      `"app":"web"`,
	"Route":        `"hosts":["shop.test"],"service":"web","tls":{"issuer":"cluster"}`,
	"Role":         `"rules":{"a0":{"kinds":["apps"],"verbs":["read"],"namespaces":["a"]}}`,
	"Login":        `"issuer":"https://a.test","client_id":"a","rules":{"a0":{"claims":{"sub":"a"},"roles":["admin"]}}`,
	"Token":        `"roles":["admin"],"hash":"` + strings.Repeat("0", 64) + `"`,
	"Notification": `"url":{"secret":{"namespace":"hooks","name":"chat"}}`,
	"NodePool":     `"max_nodes":3`,
}

// filler makes valid entries of a map or list.
type filler struct {
	// entry is one in JSON. # stands for its number, ~ for that modulo 50, and ^ for that plus 1000.
	entry string
	// beside and top are the attributes that it needs in the same object, and at the top of the spec.
	beside, top string
}

const (
	anyList   = `"a#"`
	anyMap    = `"a#":"b"`
	addresses = `"2001:db8::^"`
	toBucket  = `"backup":{"to":"s3:https://a.test/b","secret":{"name":"s0"}}`
)

// fillers has those fields, as Type.Field, that anyList or anyMap does not fill.
var fillers = map[string]filler{
	"Container.Ports":           {entry: `"a#":"^"`},
	"ContainerSettings.Secrets": {entry: `"S#":"s~/k"`},
	"ContainerSettings.Configs": {entry: `"C#":"c~/k"`},
	"ContainerSettings.Files":   {entry: `"/f/#":{"config":"c~/k"}`},
	"ContainerSettings.Mounts":  {entry: `"/m/#":{"secret":"s~"}`},
	"ContainerSettings.Ulimits": {entry: `"nofile":"^"`},
	"Health.Headers":            {entry: anyMap, beside: `"http":"/","port":"80"`},
	"Check.Headers":             {entry: anyMap, beside: `"http":"/","port":"80"`},
	"Security.Add":              {entry: `"NET_RAW"`},
	"Security.Drop":             {entry: `"CHOWN"`},
	"Security.Devices":          {entry: `"/dev/fuse"`},
	"PodTemplate.Init":          {entry: `{"name":"i#","image":"good:1"}`},
	"PodTemplate.Sidecars":      {entry: `"a#":{"image":"good:1","cpu":"1m","memory":"4Mi"}`},
	"PodTemplate.Sysctls":       {entry: `"net.ipv4.a#":"1"`},
	"PodTemplate.Devices":       {entry: `"a.test/a#":1`},
	"PodTemplate.Identities":    {entry: `"a#":{"audience":"a#"}`},
	"Placement.Require":         {entry: `"a#":"!b"`},
	"Placement.Tolerate":        {entry: `"a=b#"`},
	"Driver.Parameters":         {entry: anyMap, beside: `"name":"a","socket":"/csi/a.sock","role":"controller"`},
	"Access.From":               {entry: `"a#/*"`},
	"Access.To":                 {entry: `"a#/*"`},

	"ScaleMetric.Labels": {entry: anyMap, beside: `"app":"a","name":"a","per_pod":1`, top: `"scale":{"max":1}`},

	"Allow.Hosts":        {entry: `"a#.test"`},
	"Allow.URLs":         {entry: `"a#.test"`},
	"Allow.HostPaths":    {entry: `"/a#"`},
	"Allow.Devices":      {entry: `"/dev/a#"`},
	"Allow.Capabilities": {entry: `"NET_RAW"`},
	"Allow.Sysctls":      {entry: `"net.ipv4.a#"`},
	"Allow.Registries":   {entry: `"a#.test"`},

	"RestoreCheck.Command":    {entry: anyList, beside: `"image":"good:1"`, top: toBucket},
	"VolumeShare.With":        {entry: `"a#"`, beside: `"anonymize":{"image":"good:1","command":["a"]}`, top: toBucket},
	"VolumeDriver.Parameters": {entry: anyMap, beside: `"name":"a"`},
	"VolumeDriver.MountFlags": {entry: anyList, beside: `"name":"a"`},
	"ServiceSpec.Ports":       {entry: `"a#":{"port":^}`},
	"ServiceSpec.Apps":        {entry: anyList, beside: `"app":null`},
	"ServiceSpec.ResolvesTo":  {entry: addresses, beside: `"app":null`},
	"ServiceSpec.AuthFor":     {entry: anyList, beside: `"ports":{"a0":{"port":1000}}`},
	"ConfigSpec.BinaryData":   {entry: `"b#":"AAAA"`},
	"SecretSpec.BinaryData":   {entry: `"b#":"AAAA"`},
	"SecretSpec.Generate":     {entry: `"g#":{"length":1024}`},

	"RouteSpec.Hosts":      {entry: `"a#.shop.test"`},
	"RouteSpec.Paths":      {entry: `"/a#":{}`},
	"RoutePath.Services":   {entry: `"a#":1`},
	"RouteWhen.Methods":    {entry: `"GET"`},
	"RouteSettings.Mirror": {entry: `"a#":1`},
	"RouteSettings.Allow":  {entry: addresses},
	"RouteSettings.Deny":   {entry: addresses},
	"RouteCORS.Origins":    {entry: `"https://a#.test"`},
	"RouteCORS.Methods":    {entry: `"GET"`, beside: `"origins":["*"]`},
	"RouteCORS.Headers":    {entry: anyList, beside: `"origins":["*"]`},
	"RouteCORS.Expose":     {entry: anyList, beside: `"origins":["*"]`},
	"RouteErrors.Statuses": {entry: `503`, beside: `"service":"web"`},
	"RouteRetry.Statuses":  {entry: `503`},
	"RouteAuth.Headers":    {entry: anyList, beside: `"service":"web"`},

	"NetworkSpec.Addresses":      {entry: addresses},
	"NetworkSpec.DNS":            {entry: `"a#.test":["192.0.2.1"]`},
	"NetworkSpec.DNS.*":          {entry: `"192.0.2.1:^"`},
	"NodePortSettings.Allow":     {entry: `"^"`},
	"NodePortSettings.Addresses": {entry: `"192.0.~.0/24"`},
	"ACME.DNS": {
		entry: `"a#.test":{"provider":"cloudflare","secret":{"namespace":"default","name":"s0"}}`,
	},
	"ACME.Resolvers":       {entry: `"192.0.2.1:^"`},
	"ACMEZone.NameServers": {entry: `"a#.test"`},
	"Edge.TrustedProxies":  {entry: addresses},
	"NodeSpec.Taints":      {entry: `"a#":"b:no_schedule"`},

	"RoleSpec.Rules":       {entry: `"a#":{"namespaces":["a"],"kinds":["apps"],"verbs":["read"]}`},
	"Rule.Kinds":           {entry: `"apps"`},
	"Rule.Verbs":           {entry: `"read"`},
	"LoginSpec.Rules":      {entry: `"a#":{"claims":{"sub":"a#"},"roles":["admin"]}`},
	"LoginSpec.Scopes":     {entry: `"openid"`},
	"LoginSession.Claims":  {entry: `"a#":["b"]`},
	"LoginRule.Roles":      {entry: `"a#/deployer"`},
	"TokenSpec.Roles":      {entry: `"a#/deployer"`},
	"TokenSpec.NodeLabels": {entry: anyMap, beside: `"role":"node","roles":null`},
}

// paddings have a place for as much text as a kind accepts.
var paddings = map[string]string{
	"App":       `"env":{"PAD":%q}`,
	"Job":       `"env":{"PAD":%q}`,
	"Config":    `"data":{"a0":%q}`,
	"Secret":    `"data":{"a0":%q}`,
	"Route":     `"paths":{"/a1":{"respond":{"body":%q}}}`,
	"Namespace": `"description":%q`,
	"Login":     `"description":%q`,
	"Token":     `"description":%q`,
}

// collection is a map or list in the schema of a spec.
type collection struct {
	filler

	field   string   // Type.Field
	path    []string // with the first key of each map above it
	isMap   bool
	parents []string // specs with these keys
}

// listCollections returns the maps and lists that users can set in a value of type t, which is at the place of at.
func listCollections(t reflect.Type, at collection) (all []collection) {
	switch t.Kind() {
	case reflect.Pointer:
		return listCollections(t.Elem(), at)
	case reflect.Struct:
		for f := range t.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if !f.IsExported() || name == "-" || f.Tag.Get("readOnly") != "" {
				continue
			}

			path := slices.Concat(at.path, strings.Fields(name))
			below := collection{field: t.Name() + "." + f.Name, path: path, parents: at.parents}
			all = append(all, listCollections(f.Type, below)...)
		}
	case reflect.Slice:
		at.filler = cmp.Or(fillers[at.field], filler{entry: anyList})
		below := collection{
			field:   at.field + ".*",
			path:    slices.Concat(at.path, []string{firstEntry}),
			parents: at.fill(1),
		}
		all = append(listCollections(t.Elem(), below), at)
	case reflect.Map:
		at.filler = cmp.Or(fillers[at.field], filler{entry: anyMap})
		at.isMap = true

		key := strings.ReplaceAll(strings.Split(at.entry, `"`)[1], "#", "0")
		below := collection{field: at.field + ".*", path: slices.Concat(at.path, []string{key}), parents: at.fill(1)}
		all = append([]collection{at}, listCollections(t.Elem(), below)...)
	}

	return all
}

// fill returns the parts of a spec in which the collection has n entries.
func (c collection) fill(n int) []string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = strings.ReplaceAll(c.entry, "#", fmt.Sprint(i))
		entries[i] = strings.ReplaceAll(entries[i], "~", fmt.Sprint(i%50))
		entries[i] = strings.ReplaceAll(entries[i], "^", fmt.Sprint(i+1000))
	}

	format := "%q:[%s]"
	if c.isMap {
		format = "%q:{%s}"
	}

	last := len(c.path) - 1
	part := strings.TrimSuffix(fmt.Sprintf(format, c.path[last], strings.Join(entries, ","))+","+c.beside, ",")

	for _, name := range slices.Backward(c.path[:last]) {
		part = fmt.Sprintf("%q:{%s}", name, part)
	}

	return slices.Concat(c.parents, []string{c.top, part})
}

// buildObject returns the JSON of an object whose spec has the attributes of all parts.
func buildObject(t *testing.T, k api.Info, parts []string) string {
	spec := map[string]any{}

	for _, part := range append([]string{smallestSpecs[k.Name]}, parts...) {
		var attributes map[string]any
		if err := json.Unmarshal([]byte("{"+part+"}"), &attributes); err != nil {
			t.Fatal(err)
		}

		mergeAttributes(spec, attributes)
	}

	body, _ := json.Marshal(map[string]any{"spec": spec}) // it is from a decoder

	return string(body)
}

// firstEntry is the element of a path that stands for the first object of a list.
const firstEntry = "[0]"

func mergeAttributes(to, from map[string]any) {
	for name, value := range from {
		existing, hasObject := to[name].(map[string]any)
		if list, isList := to[name].([]any); isList && len(list) > 0 {
			existing, hasObject = map[string]any{firstEntry: list[0]}, true
		}

		if object, isObject := value.(map[string]any); isObject && hasObject {
			mergeAttributes(existing, object)
		} else {
			to[name] = value
		}
	}
}

// putObject writes an object, and does not decode the response.
func (tc *testCluster) putObject(k api.Info, name, query, body string) error {
	namespace := ""
	if k.Scope == api.Namespaced {
		namespace = tc.ns
	}

	w := httptest.NewRecorder()
	r := httptest.NewRequest(http.MethodPut, client.Path(k, namespace, name)+query, strings.NewReader(body))
	tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}).ServeHTTP(w, r)

	if w.Code >= http.StatusBadRequest {
		return fmt.Errorf("%.300s", w.Body)
	}

	return nil
}

func hasPods(k api.Info) bool { return k.Name == api.Apps.Name || k.Name == api.Jobs.Name }

// runFilledCluster runs f with a cluster that has and allows all that the fillers refer to.
func runFilledCluster(t *testing.T, k api.Info, f func(tc *testCluster)) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.setNamespace(api.NamespaceSpec{Allow: &api.Allow{
			Hosts:          []string{"*.shop.test", "shop.test"},
			Capabilities:   []string{"NET_RAW"},
			Devices:        []string{"/dev/fuse"},
			Sysctls:        []string{"net.ipv4.*"},
			Tolerate:       []string{"a"},
			Drivers:        []string{"a"},
			DriverSettings: []string{"a"},
		}})
		tc.applyApp("web", `{"image":"good:1","ports":{"http":"80"}}`)

		contents := 1
		if hasPods(k) {
			contents = 50
		}

		for i := range contents {
			const body = `{"spec":{"data":{"k":"v"}}}`

			if err := errors.Join(
				tc.putObject(api.Configs.Info(), fmt.Sprint("c", i), "", body),
				tc.putObject(api.Secrets.Info(), fmt.Sprint("s", i), "", body),
			); err != nil {
				t.Fatal(err)
			}
		}

		time.Sleep(15 * time.Second)
		f(tc)
	})
}

// findMost returns the largest n up to limit that is accepted, or 0.
func findMost(limit int, try func(n int) error) int {
	if try(limit) == nil {
		return limit
	}

	return sort.Search(limit-1, func(n int) bool { return try(n+1) != nil })
}

// largeSpec has some collections with as many entries as the API accepts.
type largeSpec struct {
	name  string
	parts []string
}

// buildLargestSpecs returns specs in which each collection of a kind is as large as it can be. They share a total, so
// one spec cannot have them all.
func (tc *testCluster) buildLargestSpecs(k api.Info) []largeSpec {
	try := func(parts ...[]string) error {
		return tc.putObject(k, api.NetworkName, "?dry_run=true", buildObject(tc.t, k, slices.Concat(parts...)))
	}

	specs := []largeSpec{{}}
	isDone := map[string]bool{
		"Driver.Parameters":     k.Name == api.Jobs.Name, // a job cannot be a driver
		"LoginSession.Claims":   true,                    // only a login writes them
		"LoginSession.Claims.*": true,
	}

	for _, c := range listCollections(k.Spec, collection{}) {
		if isDone[c.field] { // such as the env of a sidecar
			continue
		}

		isDone[c.field] = true

		if err := try(c.fill(2)); err != nil {
			tc.t.Errorf("cannot fill %s: add it to fillers: %v", c.field, err)
			continue
		}

		// Two collections at the limit would leave no entry for the padding.
		n := findMost(api.DeclaredBounds.Entries-2, func(n int) error { return try(c.fill(n)) })
		if try(specs[len(specs)-1].parts, c.fill(n)) != nil {
			specs = append(specs, largeSpec{})
		}

		last := &specs[len(specs)-1]
		last.name += fmt.Sprintf(" %s=%d", strings.Join(c.path, "."), n)
		last.parts = append(last.parts, c.fill(n)...)
	}

	const step = 16 << 10

	pad := func(n int) []string { return []string{fmt.Sprintf(paddings[k.Name], strings.Repeat("x", n*step))} }

	for i, spec := range specs {
		if paddings[k.Name] == "" || try(spec.parts, pad(1)) != nil {
			continue
		}

		limit := api.MaxSpecBytes
		if hasPods(k) {
			limit = api.MaxWorkloadBytes
		}

		n := findMost(limit/step, func(n int) error { return try(spec.parts, pad(n)) })
		specs[i].parts = slices.Concat(spec.parts, pad(n))
	}

	return specs
}

func readCPUTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}

	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// measureWrite returns the cost of a write and of all that follows from it, such as a whole rollout.
func measureWrite(t *testing.T, k api.Info, body string) (cpu time.Duration, allocated uint64) {
	runFilledCluster(t, k, func(tc *testCluster) {
		var before, after runtime.MemStats

		runtime.GC()
		runtime.ReadMemStats(&before)

		began := readCPUTime(t)

		if err := tc.putObject(k, api.NetworkName, "", body); err != nil {
			tc.t.Fatal(err)
		}

		time.Sleep(20 * time.Second)

		cpu = readCPUTime(t) - began

		runtime.ReadMemStats(&after)
		allocated = after.TotalAlloc - before.TotalAlloc
	})

	return cpu, allocated
}

// TestLargestSpecsAreCheap admits and reconciles the largest specs of each kind. It judges the allocated memory.
// The slowest spec takes 210 to 280 ms of CPU, depending on the run, so the time limit only catches a blow-up.
func TestLargestSpecsAreCheap(t *testing.T) {
	testkit.SkipIfShort(t, "starts a cluster for each spec")
	testkit.SkipIfRacing(t, "measures costs")

	const (
		maxAllocated = 80 << 20
		maxCPU       = 2 * time.Second
	)

	for _, kind := range api.Kinds {
		k := kind.Info()
		if k.Derived {
			continue
		}

		t.Run(k.Name, func(t *testing.T) {
			var specs []largeSpec

			runFilledCluster(t, k, func(tc *testCluster) { specs = tc.buildLargestSpecs(k) })

			for _, spec := range specs {
				body := buildObject(t, k, spec.parts)

				cpu, allocated := measureWrite(t, k, body)
				if cpu > maxCPU { // other processes slow this one down, and never speed it up
					again, _ := measureWrite(t, k, body)
					cpu = min(cpu, again)
				}

				t.Logf("%4d ms, %3d MiB for %4d KiB:%s", cpu.Milliseconds(), allocated>>20, len(body)>>10, spec.name)

				if cpu > maxCPU || allocated > maxAllocated {
					t.Errorf("got %s and %d MiB, want at most %s and %d", cpu, allocated>>20, maxCPU, maxAllocated>>20)
				}
			}
		})
	}
}

// TestEveryCollectionIsBounded uses the check that the provider and the importer run without a server.
func TestEveryCollectionIsBounded(t *testing.T) {
	testkit.SkipIfShort(t, "builds hundreds of large specs")
	testkit.SkipIfRacing(t, "it has no goroutines")

	for _, kind := range api.Kinds {
		k := kind.Info()
		if k.Derived {
			continue
		}

		for _, c := range listCollections(k.Spec, collection{}) {
			if c.isMap {
				c.entry = `"#` + c.entry[1:] // also where only a few keys are valid
			}

			o := kind.New()
			if err := json.Unmarshal([]byte(buildObject(t, k, c.fill(1001))), o); err != nil {
				t.Fatalf("cannot fill %s: add it to fillers: %v", c.field, err)
			}

			want := "spec"
			for _, name := range c.path {
				if name == firstEntry {
					want += name
				} else {
					want = api.FieldPath(want, name)
				}
			}

			want += ": must have at most 1000 entries, got 100"
			if err := kind.Check(o); !strings.HasPrefix(fmt.Sprint(err), want) {
				t.Errorf("%s: got %.200v, want %q", k.Name, err, want)
			}
		}
	}
}
