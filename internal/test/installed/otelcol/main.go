// Command otelcol is the OpenTelemetry collector with the components that the Terraform module examples/modules/logs
// needs for OTLP and syslog. Debian and conda-forge have no package of it. It is a separate Go module, to keep these
// dependencies out of ours.
package main

import (
	"errors"
	"log"

	"github.com/open-telemetry/opentelemetry-collector-contrib/exporter/syslogexporter"
	"github.com/open-telemetry/opentelemetry-collector-contrib/extension/storage/filestorage"
	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/filelogreceiver"
	"go.opentelemetry.io/collector/component"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/confmap/provider/envprovider"
	"go.opentelemetry.io/collector/confmap/provider/fileprovider"
	"go.opentelemetry.io/collector/exporter/otlphttpexporter"
	"go.opentelemetry.io/collector/otelcol"
	"go.opentelemetry.io/collector/service/telemetry/otelconftelemetry"
)

func main() {
	settings := otelcol.CollectorSettings{BuildInfo: component.NewDefaultBuildInfo(), Factories: listFactories}
	settings.ConfigProviderSettings.ResolverSettings.ProviderFactories = []confmap.ProviderFactory{
		envprovider.NewFactory(),
		fileprovider.NewFactory(),
	}

	if err := otelcol.NewCommand(settings).Execute(); err != nil {
		log.Fatal(err)
	}
}

func listFactories() (otelcol.Factories, error) {
	extensions, extensionErr := otelcol.MakeFactoryMap(filestorage.NewFactory())
	receivers, receiverErr := otelcol.MakeFactoryMap(filelogreceiver.NewFactory())
	exporters, exporterErr := otelcol.MakeFactoryMap(otlphttpexporter.NewFactory(), syslogexporter.NewFactory())

	return otelcol.Factories{
		Extensions: extensions,
		Receivers:  receivers,
		Exporters:  exporters,
		Telemetry:  otelconftelemetry.NewFactory(),
	}, errors.Join(extensionErr, receiverErr, exporterErr)
}
