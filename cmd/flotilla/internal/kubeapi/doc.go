// Package kubeapi is a minimal client of the Kubernetes API, for the commands that the Helm chart runs
// in pods.
//
//	kubeapi.go  Client, and single objects
//	pods.go     the pods of a node and of CronJobs, and their images
package kubeapi
