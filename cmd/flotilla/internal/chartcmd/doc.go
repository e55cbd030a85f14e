// Package chartcmd has the commands that the jobs of the Helm chart run: chart and scale.
//
//	scale.go          scale: drains the surplus nodes of a StatefulSet
//	scale_dns.go      finds the pods of that StatefulSet in the cluster's DNS
//	chart.go          chart: the commands for the jobs of the Helm chart
//	chart_secrets.go  chart create-secrets
//	chart_check.go    chart check-push, for helm test
//	chart_copy.go     chart copy-program, for the scanner's container
package chartcmd
