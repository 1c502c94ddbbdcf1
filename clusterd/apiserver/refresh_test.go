package apiserver

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// refreshTest has the volume data, which started from the volume seed, and plays its node w1.
type refreshTest struct {
	*testing.T
	s    *Server
	c    *client.Client
	disk []api.StoredVolume // what the node has
}

const (
	unprotectedCopy = `"deletion_protection":false,"from":{"backup_of":"seed"}`
	sharedWhole     = `{"with":["default"],"all_data":true}`
)

// runRefreshTest runs a test once the volume with these attributes has its first data.
func runRefreshTest(t *testing.T, attributes string, run func(r *refreshTest)) {
	t.Helper()

	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := &refreshTest{T: t, s: s, c: c}

		makeNode(t, c, "w1", "1", "1Gi")
		r.apply(attributes, 201, "")
		makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "data"}})
		bindPod(t, c, "a", "w1")
		r.fill()

		run(r)
	})
}

func (r *refreshTest) apply(attributes string, code int, want string) {
	r.Helper()
	wantResponse(r.T, r.s, system, "PUT", backedUpPath, `{"spec":{"size":"1Gi",`+attributes+`}}`, code, want)
}

func (r *refreshTest) post(action string, code int, want string) {
	r.Helper()
	wantResponse(r.T, r.s, system, "POST", backedUpPath+"/"+action, "", code, want)
}

func (r *refreshTest) get() *api.Volume {
	r.Helper()
	return must(client.Of(r.c, api.Volumes).Get(r.Context(), "default", "data"))(r.T)
}

// fill reports the data that the volume waits for and a backup of it, and returns its ID.
func (r *refreshTest) fill() string {
	r.Helper()

	v := r.get()
	id := api.VolumeDataID(v)

	v.Status.Phase = api.VolumeBound
	v.Status.UsedBy = []string{"a"}
	must(client.Of(r.c, api.Volumes).PutStatus(r.Context(), v))(r.T)

	put(r.T, r.s, backedUpPath+"/data", fmt.Sprintf(`{"status":{"data":{"id":%q,"size":"1Gi"}}}`, id), 200)
	put(r.T, r.s, backedUpPath+"/backup", fmt.Sprintf(`{"status":{"backup":{"id":%q,"kept":[{"id":"1"}]}}}`, id), 200)

	r.disk = append(r.disk, api.StoredVolume{ID: id, Namespace: "default", Name: "data"})

	return id
}

// wantDisk reports the disk of the node, and compares the answer for each data, oldest first.
func (r *refreshTest) wantDisk(want string) {
	r.Helper()

	states := map[string]string{}
	for _, stored := range reportVolumes(r.T, r.s, "w1", api.NodeVolumes{Orphaned: r.disk}).Orphaned {
		switch {
		case stored.Deleting:
			states[stored.ID] = "deleting"
		case stored.Replaced:
			states[stored.ID] = "replaced"
		default:
			states[stored.ID] = "orphaned"
		}
	}

	var got []string
	for _, stored := range r.disk {
		got = append(got, cmp.Or(states[stored.ID], "current"))
	}

	if strings.Join(got, " ") != want {
		r.Errorf("got the data %v, want %s", got, want)
	}
}

func TestOnlyAnotherBackupInFromRefreshesAVolume(t *testing.T) {
	const (
		free  = `"deletion_protection":false`
		seed  = `"from":{"backup_of":"seed"}`
		other = `"from":{"backup_of":"other"}`
	)

	at := func(at string) string { return free + `,"from":{"backup_of":"seed","at":"` + at + `"}` }
	repository := func(path, secret string) string {
		return free + `,"from":{"repository":"s3:https://s3.test/` + path + `","secret":{"name":"` + secret + `"}}`
	}

	for name, tc := range map[string]struct {
		before, after string
		refreshes     bool
		refusal       string
	}{
		"another origin":        {before: unprotectedCopy, after: free + "," + other, refreshes: true},
		"another time":          {before: unprotectedCopy, after: at("2027-01-31T12:00:00Z"), refreshes: true},
		"another repository":    {before: repository("a", "s"), after: repository("b", "s"), refreshes: true},
		"the default":           {before: unprotectedCopy, after: at("latest")},
		"another time zone":     {before: at("2027-01-31T12:00:00Z"), after: at("2027-01-31T13:00:00+01:00")},
		"the long ID":           {before: at("11111111"), after: at("1111111122")},
		"a slash and a secret":  {before: repository("a", "s"), after: repository("a/", "renamed")},
		"removed":               {before: unprotectedCopy, after: free},
		"added":                 {before: free, after: unprotectedCopy, refusal: "is not a copy yet"},
		"protected":             {before: seed, after: other, refusal: "is protected"},
		"protected until now":   {before: seed, after: free + "," + other, refusal: "is protected"},
		"protected from now on": {before: unprotectedCopy, after: other, refusal: "is protected"},
	} {
		t.Run(name, func(t *testing.T) {
			runRefreshTest(t, tc.before, func(r *refreshTest) {
				_, plan := call(r.s, system, "POST", backedUpPath+"/plan", `{"spec":{"size":"1Gi",`+tc.after+`}}`)
				if strings.Contains(plan, "once it is restored: a.") != tc.refreshes ||
					strings.Contains(plan, `"errors"`) != (tc.refusal != "") {
					r.Errorf("got the plan %s, want a refresh: %t, and the error %q", plan, tc.refreshes, tc.refusal)
				}

				if tc.refusal != "" {
					r.apply(tc.after, 422, tc.refusal)
					wantResponse(r.T, r.s, system, "DELETE", backedUpPath+"/protection", "", 200, "")
				}

				r.apply(tc.after, 200, "")

				want := tc.refreshes || tc.refusal != ""
				isPending := api.FindPendingRestore(r.get()) != nil
				isStopped := must(client.Of(r.c, api.Pods).Get(r.Context(), "default", "a"))(r.T).Meta.IsDeleting()

				if isPending != want || isStopped != want {
					r.Errorf("got a refresh: %t, and a stopped pod: %t, want %t", isPending, isStopped, want)
				}
			})
		})
	}
}

func TestAdoptionWithAnotherFromKeepsTheData(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		wantResponse(r.T, r.s, system, "PUT", backedUpPath+"?adopt=true",
			`{"spec":{"size":"1Gi","deletion_protection":false,"from":{"backup_of":"other"}}}`, 422, "adopted")
	})
}

func TestNewSecretRepairsAPendingRefresh(t *testing.T) {
	const format = `"deletion_protection":false,"from":{"repository":"s3:https://s3.test/a","secret":{"name":%q}}`

	runRefreshTest(t, fmt.Sprintf(format, "wrong"), func(r *refreshTest) {
		r.post("refresh", 200, "")
		r.apply(fmt.Sprintf(format, "right"), 200, "")

		if got := api.FindPendingRestore(r.get()).Secret.Name; got != "right" {
			r.Errorf("got the secret %s, want right", got)
		}
	})
}

func TestRefreshAndRestoreReadDifferentBackups(t *testing.T) {
	const spec = `"deletion_protection":false,"from":{"backup_of":"seed","at":"11111111"},` +
		`"backup":{"to":"s3:https://s3.test/backups","secret":{"name":"backup"}}`

	runRefreshTest(t, spec, func(r *refreshTest) {
		r.post("refresh", 200, `"restore_from":{"backup_of":"seed","at":"latest"}`)
		r.post("restore", 200, `"restore_from":{"backup_of":"data"}`)
		r.post("refresh?at=22222222", 200, `"restore_from":{"backup_of":"seed","at":"22222222"}`)
		r.post("refresh?at=yesterday", 400, "must be latest")

		r.apply(`"deletion_protection":false`, 200, "")
		r.post("refresh", 200, `"restore_from":{"backup_of":"seed","at":"latest"}`)
		r.fill()
		r.post("refresh", 409, "is not a copy")
	})
}

func TestRefreshNeedsABackupOfItsOrigin(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		const seed = `{"spec":{"size":"1Gi","backup":{"to":"s3:https://s3.test/backups","secret":{"name":"backup"}}}}`

		path := strings.TrimSuffix(backedUpPath, "data") + "seed"
		put(r.T, r.s, path, seed, 201)
		r.post("refresh", 409, "has no good backup yet")

		put(r.T, r.s, path+"/backup",
			`{"status":{"backup":{"kept":[{"id":"11111111","time":"1999-01-31T12:00:00Z"}]}}}`, 200)

		r.post("refresh?at=1999-01-01T00:00:00Z", 409, "has no backup up to")
		r.apply(`"deletion_protection":false,"from":{"backup_of":"seed","at":"22222222"}`, 422, "has no backup with")
		r.post("refresh?at=11111111", 200, "")
	})
}

func TestProtectedCopyWithoutDataIsRetried(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := &refreshTest{T: t, s: s, c: c}

		r.apply(`"from":{"backup_of":"seed"}`, 201, "")
		r.post("refresh", 200, "")
		r.post("refresh", 200, "")
		r.apply(`"from":{"backup_of":"other"}`, 200, "")
	})
}

func TestReplacedDataIsKeptOnce(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		r.disk = append(r.disk, api.StoredVolume{ID: "earlier", Namespace: "default", Name: "data"})

		r.post("refresh", 200, "")
		good := r.fill()
		r.wantDisk("replaced orphaned current")

		// Both refreshes fail.
		r.post("refresh", 200, "")
		r.post("refresh", 200, "")
		r.wantDisk("deleting orphaned replaced")

		r.post("adopt?id="+good, 200, "")
		r.wantDisk("deleting orphaned current")

		r.post("restore", 200, "")
		r.fill()
		r.post("adopt?id="+good, 200, "")
		r.wantDisk("deleting orphaned current replaced")

		r.post("delete-replaced", 200, "")
		r.post("delete-replaced", 409, "has no replaced data")
		r.wantDisk("deleting orphaned current deleting")
	})
}

func TestTeamRefreshesAndGoesBack(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		rules := []api.Rule{rule("default", "volumes", "write"), rule("default", "volumes", "delete")}
		team := must(createToken(r.s, "team", rules))(r.T)

		for _, action := range []string{"refresh", "adopt", "refresh", "delete-replaced"} {
			if w := (attempt{method: "POST", path: backedUpPath + "/" + action}).send(r.s, team); w.Code != 200 {
				r.Errorf("%s: got %d %s, want 200", action, w.Code, w.Body)
			}
		}

		lines, _ := listChanges(r.T, r.s, "", "?kind=volumes")
		if got := strings.Count(strings.Join(lines, "\n"), "update volume/default/data by user:team: data "); got != 3 {
			r.Errorf("got the changes %q, want two refreshes and an adoption", lines)
		}
	})
}

// The node sends no report between the refresh and the deletion, as if it were off.
func TestReplacedDataEndsWithItsVolume(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		r.post("refresh", 200, "")
		wantResponse(r.T, r.s, system, "DELETE", backedUpPath+"?force=true", "", 200, "")
		wantResponse(r.T, r.s, system, "DELETE", backedUpPath+"?final=true", "", 200, "")
		r.apply(unprotectedCopy, 201, "")
		r.wantDisk("deleting")

		node := must(client.Of(r.c, api.Nodes).Get(r.Context(), "", "w1"))(r.T)
		if hold := volumehold.Find(r.get(), []*api.Node{node}); hold != nil {
			r.Errorf("got the hold %+v of the new volume, want none", hold)
		}
	})
}

func TestOperatorDeletesReplacedDataOfANode(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		r.post("refresh", 200, "")
		wantResponse(r.T, r.s, system, "DELETE", "/v1/nodes/w1/volumes?id="+r.disk[0].ID, "", 200, "")
		r.post("delete-replaced", 409, "has no replaced data")
		r.wantDisk("deleting")
	})
}

func TestRestoredClusterDeletesNoReplacedData(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		r.post("refresh", 200, "")
		r.fill()
		expireVolumeReports(r.T, r.s)

		r.post("refresh", 409, "until its data is confirmed")
		r.post("keep", 200, "")
		r.post("refresh", 200, "")
		r.wantDisk("orphaned replaced")
	})
}

func TestQuotaRefusesARefreshButNoRestore(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		const refusal = "1Gi of that for the replaced data"

		makeNamespace(r.T, r.c, "default", api.NamespaceSpec{Quota: &api.Quota{Storage: "1536Mi"}})
		r.post("refresh", 409, refusal)
		r.apply(`"deletion_protection":false,"from":{"backup_of":"other"}`, 409, refusal)
		r.post("restore", 200, "")

		wantResponse(r.T, r.s, system, "PUT", backedUpPath+"-2", `{"spec":{"size":"16Mi"}}`, 409, "quota")
		r.post("delete-replaced", 200, "")
		wantResponse(r.T, r.s, system, "PUT", backedUpPath+"-2", `{"spec":{"size":"16Mi"}}`, 201, "")
	})
}

func TestProtectedVolumeKeepsTheDataFromBeforeItsRestore(t *testing.T) {
	const backup = `"backup":{"to":"s3:https://s3.test/backups","secret":{"name":"backup"}}`

	runRefreshTest(t, backup+`,"from":{"backup_of":"seed"}`, func(r *refreshTest) {
		unprotect := func() { wantResponse(r.T, r.s, system, "DELETE", backedUpPath+"/protection", "", 200, "") }

		unprotect()
		r.post("restore", 200, "")
		r.post("refresh", 409, "is protected")
		r.fill()
		r.post("delete-replaced", 409, "is protected")

		unprotect()
		r.post("restore", 409, "first run clusterd volume delete-replaced")
		r.post("refresh", 409, "first run clusterd volume delete-replaced")
		r.apply(backup+`,"from":{"backup_of":"other"}`, 422, "first run clusterd volume delete-replaced")
		r.post("delete-replaced", 200, "")
		r.post("restore", 200, "")
		r.wantDisk("deleting replaced")
	})
}

// reportBackups writes fields of the backup status of prod/db.
func (r *refreshTest) reportBackups(fields string) {
	r.Helper()
	put(r.T, r.s, "/v1/namespaces/prod/volumes/db/backup", `{"status":{"backup":{`+fields+`}}}`, 200)
}

func (r *refreshTest) planCopy(at, want string) {
	r.Helper()
	wantResponse(r.T, r.s, system, "POST", backedUpPath+"/plan",
		`{"spec":{"size":"1Gi","deletion_protection":false,"from":{"backup_of":"prod/db","at":"`+at+`"}}}`, 200, want)
}

func TestRefreshThatCannotBeAnonymizedStopsNoPod(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		const (
			accepted = "Replaces the data"
			tooOld   = "Set at to a later backup"
			old      = `{"id":"11111111","time":"1999-01-31T12:00:00Z"}`
			failing  = `"run":{"reason":"backup_failed"},`
		)

		shareProduction(r.T, r.s, r.c, sharedWhole)
		r.reportBackups(failing + `"last_good":` + old + `,"kept":[` + old + `]`)
		r.planCopy("11111111", accepted)

		shareProduction(r.T, r.s, r.c, `{"with":["default"],"anonymize":{"image":"app:1","command":["anonymize"]}}`)
		r.planCopy("latest", "cannot make a new one")

		time.Sleep(time.Minute)
		r.reportBackups(`"last_good":` + old + `,"kept":[` + old + `]`)
		r.planCopy("latest", accepted)
		r.planCopy("11111111", tooOld)
		r.planCopy(api.Now().Format(time.RFC3339), tooOld)
		r.planCopy(api.Now().Add(time.Hour).Format(time.RFC3339), accepted)

		fresh := fmt.Sprintf(`{"id":"22222222","time":%q}`, api.Now().Format(time.RFC3339))
		r.reportBackups(failing + `"last_good":` + fresh + `,"kept":[` + fresh + `,` + old + `]`)
		r.planCopy("latest", accepted)
		r.planCopy("22222222", accepted)
		r.planCopy(api.Now().Format(time.RFC3339), accepted)
		r.planCopy("1999-02-01T00:00:00Z", tooOld)
		r.apply(`"deletion_protection":false,"from":{"backup_of":"prod/db","at":"11111111"}`, 422, tooOld)
	})
}

func TestPlanOfARefreshNamesTheJobsThatRunAgain(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		const path = "/v1/namespaces/default/"

		shareProduction(r.T, r.s, r.c, sharedWhole)
		r.reportBackups(`"kept":[{"id":"11111111"}]`)
		r.planCopy("latest", "no migration runs again")

		put(r.T, r.s, path+"apps/db", `{"spec":{"image":"db:1","mounts":{"/d":{"volume":"data"}}}}`, 201)
		put(r.T, r.s, path+"jobs/migrate", `{"spec":{"image":"app:1","env":{"PGHOST":"db"}}}`, 201)
		put(r.T, r.s, path+"jobs/other", `{"spec":{"image":"app:1"}}`, 201)
		r.planCopy("latest", "run again: migrate. To keep a job from running, first apply suspend")
	})
}

func TestRefreshDeletesACopyFromBeforeAChangeOfTheShare(t *testing.T) {
	runRefreshTest(t, unprotectedCopy, func(r *refreshTest) {
		const backup = `"backup":{"to":"s3:https://s3.test/own","secret":{"name":"backup"}}`

		share := func(other string) {
			shareProduction(r.T, r.s, r.c, `{"with":["default","`+other+`"],"all_data":true}`)
		}

		share("first")
		r.reportBackups(`"kept":[{"id":"11111111"}]`)
		r.apply(`"deletion_protection":false,"from":{"backup_of":"prod/db"},`+backup, 200, "")
		share("second")
		r.fill()
		r.wantDisk("replaced current") // the team's own data

		r.post("refresh", 200, "")
		good := r.fill()
		r.wantDisk("deleting replaced current")

		r.Log("a refresh fails under another share, and the team goes back")
		share("third")
		r.planCopy("11111111", "is then deleted")
		r.post("refresh", 200, "")
		r.wantDisk("deleting deleting replaced")
		r.post("adopt?id="+good, 200, "")

		r.Log("a restore keeps the newest writes, and its data is still the outdated copy")
		r.post("restore", 200, "")
		r.fill()
		r.wantDisk("deleting deleting replaced current")

		r.post("refresh", 200, "")
		r.fill()
		r.wantDisk("deleting deleting deleting deleting current")
		r.post("delete-replaced", 409, "has no replaced data")
	})
}

func TestDataOfOneMemberIsNotReplacedBesideTheOthers(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const (
			path    = "/v1/namespaces/default/"
			backup  = `"backup":{"to":"s3:https://s3.test/own","secret":{"name":"backup"}},"deletion_protection":false`
			primary = `,"health":{"primary":{"exec":["true"]}}`
		)

		makeNode(t, c, "w1", "1", "1Gi")

		for name, from := range map[string]string{"data-0": `,"from":{"backup_of":"seed"}`, "data-1": ""} {
			put(t, s, path+"volumes/"+name, `{"spec":{"size":"1Gi",`+backup+from+`}}`, 201)
			put(t, s, path+"volumes/"+name+"/status", `{"status":{"phase":"bound","node":"w1"}}`, 200)
			put(t, s, path+"volumes/"+name+"/data", `{"status":{"data":{"size":"1Gi"}}}`, 200)
			put(t, s, path+"volumes/"+name+"/backup", `{"status":{"backup":{"kept":[{"id":"1"}]}}}`, 200)
		}

		for _, tc := range []struct {
			replicas, health, action string
			code                     int
			want                     string
		}{
			{"2", "", "data-0/restore", 409, "clusterd scale db 0 -n default"},
			{"2", "", "data-0/refresh", 409, "clusterd scale db 0 -n default"},
			{"2", primary, "data-0/refresh", 409, "destroy the app"},
			{"0", primary, "data-0/refresh", 409, "destroy the app"},
			{"0", primary, "data-1/restore", 200, ""},
			{"2", primary, "data-1/restore", 200, ""}, // it has no data to give up, like a lost volume
			{"1", "", "data-0/refresh", 200, ""},
		} {
			spec := `{"spec":{"image":"db:1","stateful":{},"mounts":{"/d":{"volume":"data","size":"1Gi"}},"replicas":` +
				tc.replicas + tc.health + `}}`
			if code, got := call(s, system, "PUT", path+"apps/db", spec); code >= 300 {
				t.Fatalf("%+v: %s", tc, got)
			}

			wantResponse(t, s, system, "POST", path+"volumes/"+tc.action, "", tc.code, tc.want)
		}
	})
}
