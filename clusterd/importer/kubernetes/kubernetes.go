// Package kubernetes translates manifests of Kubernetes into Terraform configuration.
//
// It has the invariants of package importer, and one more: what the input restricts does not become
// reachable without a finding that starts with SECURITY. Where a restriction cannot be translated, the
// result refuses the clients.
package kubernetes

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// File is an input with YAML or JSON documents.
type File = importer.File

// Options are the settings of an import.
type Options struct {
	// Namespace is the namespace of objects that name none. The default is "default".
	Namespace string
	// CreatesNamespace adds that namespace, as a Namespace object in the input would.
	CreatesNamespace bool
}

// Import translates manifests. Its error has a line with the position of each invalid value.
func Import(files []File, options Options) (*importer.Result, error) {
	c := &converter{
		result:    importer.NewResult(),
		namespace: cmp.Or(options.Namespace, defaultNamespace),
		byID:      map[id]*object{},
		passwords: map[string]string{},
	}

	if options.CreatesNamespace {
		manifest := fmt.Sprintf("{apiVersion: v1, kind: Namespace, metadata: {name: %q}}", options.Namespace)
		files = append([]File{{Name: "--create-namespace", Data: []byte(manifest)}}, files...)
	}

	for _, file := range files {
		for _, document := range c.result.ParseYAML(file.Name, file.Data) {
			c.readDocument(document, "") // only the items of a list have a default kind
		}
	}

	if err := c.result.Err(); err != nil {
		return nil, err
	}

	c.convert()
	c.reportUnused()

	if err := c.result.Finish(); err != nil {
		return nil, err
	}

	if len(c.result.Objects()) == 0 {
		return nil, errors.New("the input has nothing to import: " +
			"pass manifests with objects such as a Deployment, a Service or a ConfigMap")
	}

	return c.result, nil
}

type node = importer.Node

const defaultNamespace = "default"

// converter has the state of one import.
type converter struct {
	result    *importer.Result
	namespace string // of objects that name none

	documents   []*node
	objects     []*object // in the order of the input
	byID        map[id]*object
	workloads   []*workload
	bookkeeping []*node // entries that only Kubernetes and Helm need; one finding counts them all

	passwords    map[string]string // placeholders of variables by password, so that equal ones share a variable
	secretValues []string          // values of secrets, which must not be printed in other fields either
	lastNodePort int               // the last one chosen for a service port that declares no nodePort
}

// convert adds the objects to the result, in the order in which they are printed. Each step may use
// the results of those before it.
func (c *converter) convert() {
	c.selectObjects()
	c.chooseNames()

	c.convertEach(kindNamespace, c.convertNamespace)
	c.convertEach(kindConfigMap, c.convertConfigMap)
	c.convertEach(kindSecret, c.convertSecret)
	c.convertEach(kindClaim, c.convertClaim)

	c.findWorkloads()

	for _, w := range c.workloads {
		c.convertWorkload(w)
	}

	c.convertEach(kindAutoscaler, c.convertAutoscaler)
	c.convertEach(kindBudget, c.convertBudget)
	c.convertEach(kindClaim, c.chooseWriters)
	c.convertEach(kindService, c.declareServicePorts)
	c.convertEach(kindService, c.convertService)
	c.convertNetworkPolicies()
	c.convertIngresses()
	c.orderWorkloads()
}

func (c *converter) convertEach(kind string, convert func(*object)) {
	for _, o := range c.list(kind) {
		convert(o)
	}
}

func (c *converter) list(kind string) (objects []*object) {
	for _, o := range c.objects {
		if o.kind == kind {
			objects = append(objects, o)
		}
	}

	return objects
}

// add adds the counterpart of an object of the input to the result.
func (c *converter) add(o *object, counterpart api.Any) {
	meta := counterpart.GetMeta()
	meta.Namespace = o.ref.Namespace
	meta.Name = o.ref.Name

	o.counterpart = counterpart
	c.result.Add(o.position(), counterpart)
}

// isSecret reports whether a value must not be printed. It is for fields that cannot refer to a secret.
func (c *converter) isSecret(value string) bool {
	isRepeated := slices.ContainsFunc(c.secretValues, func(secret string) bool {
		return strings.Contains(value, secret)
	})

	return isRepeated || importer.ContainsSecret(value)
}

// ReadPath reads a file, or the YAML and JSON files in and below a directory. It refuses templates and
// patches, which only their tools can render.
func ReadPath(root string) (files []File, err error) {
	info, err := os.Stat(root)
	if err != nil {
		return nil, err
	}

	if !info.IsDir() {
		data, err := importer.ReadFile(root)
		return []File{{Name: root, Data: data}}, err
	}

	size := 0

	// The separator makes WalkDir follow a root that is a symbolic link.
	err = filepath.WalkDir(root+string(filepath.Separator), func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		isHidden := strings.HasPrefix(entry.Name(), ".") && filepath.Clean(name) != filepath.Clean(root)

		switch {
		case entry.IsDir() && isHidden:
			return fs.SkipDir
		case renderers[entry.Name()] != "":
			return fmt.Errorf("%s must be rendered first: run %s %s | clusterd import kubernetes -",
				name, renderers[entry.Name()], filepath.Dir(name))
		case entry.IsDir() || !slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name)):
			return nil
		}

		data, err := importer.ReadFile(name)
		files = append(files, File{Name: name, Data: data})

		size += len(data)
		if size > importer.MaxInputBytes {
			return fmt.Errorf("%s has more than %d MiB of manifests: import its parts one by one",
				root, importer.MaxInputBytes>>20)
		}

		return err
	})

	return files, err
}

// renderers are the commands that render a directory, by the file that marks it.
var renderers = map[string]string{
	"Chart.yaml":         "helm template NAME",
	"kustomization.yaml": "kubectl kustomize",
	"kustomization.yml":  "kubectl kustomize",
}
