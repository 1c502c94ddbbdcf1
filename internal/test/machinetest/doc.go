// The tests need root, and the example images (make images-test). They build the programs, and run in a
// network namespace without a route out. A failed test keeps the logs of its cluster in .cache/test-results/logs.
package machinetest
