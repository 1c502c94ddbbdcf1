package diagnostics

import (
	"crypto/x509"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

// Collector has the metrics of the disk and the certificate of a server or a node.
type Collector struct {
	Role        string                   // server or node; a label of all metrics
	DataDir     string                   // the metrics are those of its file system
	Certificate func() *x509.Certificate // returns the current one
}

func newDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, []string{"role"}, nil)
}

var (
	sizeDesc       = newDesc("clusterd_disk_size_bytes", "Size of the file system of the data directory.")
	availableDesc  = newDesc("clusterd_disk_available_bytes", "Space on it that is left for users other than root.")
	inodesDesc     = newDesc("clusterd_disk_inodes", "Files that fit on it. Absent if the number is not fixed.")
	freeInodesDesc = newDesc("clusterd_disk_inodes_free", "Files that can still be created on it.")
	expirationDesc = newDesc("clusterd_certificate_expiration_timestamp_seconds",
		"When the certificate of this server or node expires.")
	lifetimeDesc = newDesc("clusterd_certificate_lifetime_seconds", "How long that certificate is valid in total.")
)

// Describe implements prometheus.Collector.
func (Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		sizeDesc, availableDesc, inodesDesc, freeInodesDesc, expirationDesc, lifetimeDesc,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c Collector) Collect(ch chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, value float64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, c.Role)
	}

	certificate := c.Certificate()
	send(expirationDesc, float64(certificate.NotAfter.Unix()))
	send(lifetimeDesc, certificate.NotAfter.Sub(certificate.NotBefore).Seconds())

	disk, err := diskspace.Read(c.DataDir)
	if err != nil {
		return // an error would fail the whole scrape
	}

	send(sizeDesc, float64(disk.Size))
	send(availableDesc, float64(disk.Free))

	if disk.Files > 0 {
		send(inodesDesc, float64(disk.Files))
		send(freeInodesDesc, float64(disk.FreeFiles))
	}
}
