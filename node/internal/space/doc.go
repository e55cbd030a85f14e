// Package space samples the space of all repositories for the metrics.
//
//	sampler.go  Sampler, and the totals and largest repositories that it keeps
//
// A sample reads every repository that has changed since the last one. So it is taken in the
// background, and only by a node whose metrics are read.
package space
