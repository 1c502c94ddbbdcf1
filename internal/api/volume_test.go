package api

import "testing"

func TestVolumeColumnsShowWhatIsMeasured(t *testing.T) {
	for name, c := range map[string]struct {
		data       VolumeData
		size, full string
	}{
		"not measured":  {VolumeData{Size: "400Mi"}, "400Mi", "-"},
		"waits to grow": {VolumeData{Size: "200Mi", SpacePercent: 84, InodesPercent: 1}, "200Mi", "84%"},
		"out of inodes": {VolumeData{Size: "400Mi", SpacePercent: 3, InodesPercent: 100}, "400Mi", "100% of inodes"},
	} {
		v := &Volume{Spec: VolumeSpec{Size: "400Mi"}, Status: VolumeStatus{Data: c.data}}

		got := map[string]string{}
		for _, column := range Volumes.Columns {
			got[column.Name] = column.Of(v)
		}

		if got["SIZE"] != c.size || got["FULL"] != c.full {
			t.Errorf("%s: got %s and %s, want %s and %s", name, got["SIZE"], got["FULL"], c.size, c.full)
		}
	}
}
