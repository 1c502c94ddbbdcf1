package importer

import (
	"path"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// imageVolumes has the VOLUME paths of common images, by the last element of their name. The cluster refuses an app
// without mounts there, and an import asks no registry. For other images, that refusal prints the mounts.
var imageVolumes = map[string][]string{
	"cassandra":         {"/var/lib/cassandra"},
	"clickhouse-server": {"/var/lib/clickhouse"},
	"couchdb":           {"/opt/couchdb/data"},
	"eclipse-mosquitto": {"/mosquitto/data", "/mosquitto/log"}, //nolint:misspell // the name of the image
	"mariadb":           {"/var/lib/mysql"},
	"minio":             {"/data"},
	"mongo":             {"/data/configdb", "/data/db"},
	"mysql":             {"/var/lib/mysql"},
	"nextcloud":         {"/var/www/html"},
	"postgres":          {"/var/lib/postgresql/data"},
	"prometheus":        {"/prometheus"},
	"rabbitmq":          {"/var/lib/rabbitmq"},
	"redis":             {"/data"},
	"registry":          {"/var/lib/registry"},
	"valkey":            {"/data"},
	"wordpress":         {"/var/www/html"},
}

// ListUnmountedVolumes returns the known VOLUME paths of a container's image that none of its mounts covers.
func (r *Result) ListUnmountedVolumes(c api.Container) []string {
	image, _ := r.Resolve(c.Image)

	ref, err := api.ParseImage(image)
	if err != nil || path.Dir(ref.Repository) == "bitnami" { // its images have the same names, and other paths
		return nil
	}

	name := path.Base(ref.Repository)
	declared := imageVolumes[name]

	// PostgreSQL 18 has moved its VOLUME. A tag without a version is the latest.
	version := ref.Tag[:len(ref.Tag)-len(strings.TrimLeft(ref.Tag, "0123456789"))]
	if major, err := strconv.Atoi(version); name == "postgres" && (err != nil || major >= 18) {
		declared = []string{api.PostgresVolume}
	}

	return c.ListUnmounted(declared)
}

// adaptHostDirectories allows what the input does with host directories, such as several writers.
func (r *Result) adaptHostDirectories() {
	writers := map[string]int{} // by directory
	apps := map[*api.App]map[string]bool{}

	for _, o := range r.module.Objects {
		app, isApp := o.(*api.App)
		if !isApp {
			continue
		}

		apps[app] = map[string]bool{}
		app.Spec.EachHostData(func(_, _ string, m api.Mount) { apps[app][m.Host] = true })

		for dir := range apps[app] {
			writers[dir]++

			if app.Spec.Stateful == nil && app.Spec.MostReplicas() > 1 {
				writers[dir]++
			}
		}
	}

	share := func(template api.PodTemplate, isShared func(dir string) bool) {
		for _, mounts := range template.AllMounts() {
			for target, m := range mounts {
				if isShared(m.Host) && !api.Deref(m.ReadOnly) {
					m.Writers = api.WritersNode
					mounts[target] = m
				}
			}
		}
	}

	for _, o := range r.module.Objects {
		switch o := o.(type) {
		case *api.App:
			share(o.Spec.PodTemplate, func(dir string) bool { return apps[o][dir] && writers[dir] > 1 })
			r.releaseHostDirectories(o)
		case *api.Job:
			// It is enough that the job allows it, so the app stays protected from other writers.
			share(o.Spec.PodTemplate, func(dir string) bool { return writers[dir] > 0 })
		}
	}
}

// releaseHostDirectories lets spread pods move without the files of their host directories, as they do in the input.
func (r *Result) releaseHostDirectories(app *api.App) {
	app.Spec.EachRoamingData(func(_, _ string, m api.Mount) {
		app.Spec.DeletionProtection = new(false)

		r.ReportRisk(RiskData, r.positions[app.Ref()], "pods of %s can move to other nodes without their files in %s: "+
			"to keep each on its node, replace deletion_protection = false with stateful = {}",
			Subject(app.Ref().String()), m.Host)
	})
}
