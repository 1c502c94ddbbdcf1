//go:build linux

// Command csi-driver runs the driver of package csitest in a pod. Its argument is the directory of the volumes.
package main

import (
	"context"
	"log"
	"os"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/csitest"
)

func main() {
	driver := &csitest.Driver{Root: os.Args[1], Node: os.Getenv("CLUSTERD_NODE_NAME")}
	log.Fatal(driver.Serve(context.Background(), "/csi/csi.sock"))
}
