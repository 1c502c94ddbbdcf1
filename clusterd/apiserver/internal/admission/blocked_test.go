package admission

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// finalRejections has the number of rejections without a blocker by function: no change of another
// object resolves them. Terraform reports them without waiting.
var finalRejections = map[string]int{
	// An edge sends these requests, not Terraform.
	"ClaimDomain":   1,
	"ReserveDomain": 2,
	"checkTakeover": 1,
	"chargeDomain":  2,

	// A node sends these requests, not Terraform.
	"FindReleasedSource": 2,
	"checkCopiedData":    1,

	// The CLI sends this request, not Terraform.
	"AdmitDebugImage": 2,

	// The request is wrong.
	"parseEnvelope":           2,
	"ParseSpec":               3,
	"AdmitSpec":               1,
	"checkServersKnow":        1,
	"checkNodesKnow":          1,
	"checkContentSizes":       2,
	"admitPodTemplate":        1,
	"checkOwnMetric":          1,
	"checkProtections":        1,
	"ParseStatus":             1,
	"checkDefaultAccess":      1,
	"checkRole":               1,
	"checkPoolMeta":           2,
	"checkPoolNode":           2,
	"checkLogin":              1,
	"checkCopy":               1,
	"checkSecrets":            1,
	"checkShare":              1,
	"authorizeCommands":       1,
	"PassOnBackup":            2,
	"bindToLogin":             2,
	"admitPreview":            1,
	"admitTemplate":           2,
	"authorizeNamespaceWrite": 1,
	"checkCombinedValues":     1,
	"checkEscalation":         1,
	"checkDerivedWrite":       1,
	"checkNodePorts":          1, // the daemons of every machine listen on the same ports
	"reserveAlias":            1, // the alias is the service's own name
	"checkPool":               1,
	"SetDelegator":            1,
	"refuse":                  1, // of the network's own settings
	"allocateIP":              1,
	"AllocateSubnet":          1,

	// The request grants more than its author means to.
	"checkLoginRule":           1,
	"checkRolesExist":          1,
	"checkRolesNameNamespaces": 1,

	// Only a person ends a pause, and Terraform begins none.
	"checkPause":        2,
	"RefuseWhilePaused": 1,

	// Terraform does not run one-off commands.
	"checkOneOff": 4,
	"buildOneOff": 1,

	// The request does not fit the object's own state.
	"PutSpec":              3,
	"newGenerationError":   1,
	"checkClaim":           1,
	"checkVolumeIsEmpty":   1,
	"NoteReplacement":      1,
	"checkNamespaceUpdate": 2,
	"checkVolumeUpdate":    1,
	"admitDriver":          1,
	"keepSubnet":           1,
	"checkLenderUnchanged": 1,
	"readBaseVersion":      1,
	"readRolloutDigests":   1,
	"newUnresolvedError":   1,
	"DeleteObject":         1,
	"keepDefaultNamespace": 1,
	"stageDeletion":        1,

	// Data is protected until a person decides otherwise.
	"CheckObstacles":         1,
	"Refresh":                2,
	"admitFrom":              1,
	"stageRefresh":           1,
	"checkRefreshIsMeant":    1,
	"checkHandleIsFree":      1,
	"checkRotations":         1,
	"checkData":              1,
	"newHostWriterError":     1, // only in the plan of a replacement
	"checkDriverBackup":      1,
	"checkBackupPassword":    1,
	"checkBackupFitsCommand": 2,
	"RetainPassword":         1,
	"putRemaining":           1,
	"checkStoreKeys":         1,
	"checkNamespaceDeletion": 1,

	// Terraform neither loads nor removes images.
	"checkImageLimit":     1,
	"CheckImageLoader":    1,
	"authorizeImageWrite": 1,
	"RecordImage":         1,
	"chargeImage":         1,
	"checkImageDeletion":  1,

	// Only controllers get these.
	"Bind":               5,
	"checkDriverBinding": 3,
	"checkContentsExist": 1,
	"finalizeNamespace":  1,
}

// statusFiles check what nodes and controllers write, and the commands for the data of volumes.
var statusFiles = []string{
	"node_report.go", "status.go", "pods/bind.go", "pods/report.go", "pods/rebalance.go", "volumes/data.go",
	"volumes/data_report.go",
	"volumes/move.go", "volumes/replaced.go", "volumes/restore.go",
}

// TestEveryRejectionHasAClass fails for a new rejection until somebody has decided whether another object can
// resolve it.
func TestEveryRejectionHasAClass(t *testing.T) {
	found := map[string]int{}

	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		isSource := strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
		if err != nil || !isSource || slices.Contains(statusFiles, path) {
			return err
		}

		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}

		for _, declaration := range file.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok {
				found[function.Name.Name] += countFinalRejections(function)
			}
		}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	all := maps.Clone(found)
	maps.Copy(all, finalRejections)

	for _, name := range slices.Sorted(maps.Keys(all)) {
		if found[name] != finalRejections[name] {
			t.Errorf("%s has %d rejections without a blocker, want %d: "+
				"add BlockedBy if a change of another object resolves one, or correct finalRejections",
				name, found[name], finalRejections[name])
		}
	}
}

// countFinalRejections counts the API errors that a function creates without calling their BlockedBy.
func countFinalRejections(function *ast.FuncDecl) (n int) {
	ast.Inspect(function, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			if slices.Contains([]string{"state.Invalid", "state.InvalidField", "state.Conflict", "api.Errorf"},
				types.ExprString(node)) {
				n++
			}

			return node.Sel.Name != "BlockedBy"
		case *ast.CompositeLit:
			if types.ExprString(node.Type) == "api.Error" {
				n++
			}
		}

		return true
	})

	return n
}
