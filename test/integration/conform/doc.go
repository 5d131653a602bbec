// Package conform has the fixtures for DNS conformance tests of a whole server: a table with services of every
// kind, in-process watchers that serve it to a real agent, the same table as a plain zone, and raw packets that
// no DNS library would build.
//
// The table is a [Model]. [Model.Watch] publishes it as the product does (signed parts, mutual TLS, the stream to
// agents). [Model.Zone] renders it without the plugin's code, so that an independent name server can serve the
// same names. [Packets] are the queries of RFC 8906 and malformed variants. [Replies] and [Differences] list the
// deviations from the RFCs and from the plain zone. The tests run the real binary; internal/agent fuzzes
// a server with the same packets and table.
package conform
