// Package cached shares one expensive result, such as a status that asks all members, so that the load
// does not grow with the number of requests.
//
// If requests may wait for a load, they call [Value.Get]. If a background job loads, it calls
// [Value.Store], and requests call [Value.Peek]. No mutex is held during a load.
package cached
