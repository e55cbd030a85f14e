// Package alerts checks that the manual's list of alerts agrees with the chart's rules.
package alerts
