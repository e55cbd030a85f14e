// Package work bounds the mirror's background work and its caches, and keeps it from doing the same work twice.
//
//	tasks.go    Tasks starts one goroutine for each key
//	flights.go  Flights shares one lookup among concurrent callers
//	cache.go    Cache keeps results until they expire
package work
