package clusters

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/child"
)

// capture is a packet capture of the traffic between clusters.
type capture struct{ file string }

// startCapture starts capturing all packets between clusters.
func (r rig) startCapture(t testing.TB) capture {
	t.Helper()
	w := capture{filepath.Join(t.TempDir(), "packets")}
	file, err := os.Create(w.file)
	require.NoError(t, err)
	defer file.Close()
	cmd := exec.Command(r.binary(), "capture")
	cmd.Env = append(os.Environ(), "RIG_DIR="+string(r))
	cmd.Stdout = file
	cmd.SysProcAttr = child.DieWithParent()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	await(t, waitTimeout, func() error {
		info, err := file.Stat()
		if err == nil && info.Size() == 0 {
			err = errors.New("the rig captures nothing")
		}
		return err
	})
	return w
}

// stream is one direction of a TCP connection.
type stream struct {
	from, to netip.AddrPort
	next     uint32            // sequence number after data
	data     []byte            // all that came in order
	early    map[uint32][]byte // what came before what is in front of it
}

// streams returns all streams that have begun. Nothing else may carry data.
func (w capture) streams(t testing.TB) (all []*stream) {
	t.Helper()
	packets, err := os.ReadFile(w.file)
	require.NoError(t, err)
	open := map[[2]netip.AddrPort]*stream{}
	for packets = packets[24:]; len(packets) > 16; {
		end := 16 + int(binary.NativeEndian.Uint32(packets[8:]))
		if end > len(packets) { // being written
			break
		}
		ip := packets[16+14 : end]
		packets = packets[end:]
		from, _ := netip.AddrFromSlice(ip[12:16])
		to, _ := netip.AddrFromSlice(ip[16:20])
		const icmp, overTCP = 1, 6
		if ip[9] == icmp { // destination unreachable
			continue
		}
		require.EqualValues(t, overTCP, ip[9], "protocol of a packet from %s to %s", from, to)
		tcp := ip[4*int(ip[0]&15) : binary.BigEndian.Uint16(ip[2:])]
		ends := [2]netip.AddrPort{netip.AddrPortFrom(from, binary.BigEndian.Uint16(tcp)), netip.AddrPortFrom(to, binary.BigEndian.Uint16(tcp[2:]))}
		sequence, flags := binary.BigEndian.Uint32(tcp[4:]), tcp[13]
		if s := open[ends]; flags&2 != 0 && (s == nil || s.next != sequence+1) { // SYN, and not its repetition
			open[ends] = &stream{from: ends[0], to: ends[1], next: sequence + 1, early: map[uint32][]byte{}}
			all = append(all, open[ends])
		}
		if payload := tcp[4*int(tcp[12]>>4):]; len(payload) > 0 {
			require.NotNil(t, open[ends], "%s to %s began before", ends[0], ends[1])
			open[ends].add(sequence, payload)
		}
	}
	return all
}

// add puts a segment in its place.
func (s *stream) add(sequence uint32, payload []byte) {
	if len(payload) > len(s.early[sequence]) {
		s.early[sequence] = payload
	}
	for found := true; found; {
		found = false
		for sequence, payload := range s.early {
			known := int32(s.next - sequence)
			if known < 0 {
				continue
			}
			if int(known) < len(payload) {
				s.data = append(s.data, payload[known:]...)
				s.next = sequence + uint32(len(payload))
			}
			delete(s.early, sequence)
			found = true
		}
	}
}

// encrypted returns an error if a stream has anything but a TLS 1.3 connection: a hello, and then records of encrypted
// data (RFC 8446, section 5.1).
func (s *stream) encrypted() error {
	const changeCipherSpec, handshake, applicationData = 20, 22, 23
	const clientHello, serverHello = 1, 2
	for at := 0; at+5 <= len(s.data); {
		kind, size := s.data[at], int(binary.BigEndian.Uint16(s.data[at+3:]))
		switch {
		case s.data[at+1] != 3 || size > 1<<14+256 || at == 0 && (kind != handshake || size < 80):
			return fmt.Errorf("%s to %s: no TLS at byte %d: %.60q", s.from, s.to, at, s.data[at:])
		case at > 0 && kind != applicationData && kind != changeCipherSpec:
			return fmt.Errorf("%s to %s: a record of type %d at byte %d", s.from, s.to, kind, at)
		case at == 0 && len(s.data) >= 5+size:
			hello := s.data[5:]
			if hello[0] != clientHello && (hello[0] != serverHello || hello[39+int(hello[38])] != 0x13) { // TLS 1.3 has its own cipher suites
				return fmt.Errorf("%s to %s: another version of TLS", s.from, s.to)
			}
		}
		at += 5 + size
	}
	return nil
}

// requireEncrypted requires that all traffic between clusters is TLS 1.3, and that a given port was used.
func (w capture) requireEncrypted(t testing.TB, port int32) {
	t.Helper()
	connections, bytes, used := 0, 0, false
	for _, s := range w.streams(t) {
		require.NoError(t, s.encrypted())
		connections, bytes = connections+1, bytes+len(s.data)
		used = used || int32(s.to.Port()) == port && len(s.data) > 0
	}
	t.Logf("between the clusters: %d bytes in %d connections, and all of it is TLS 1.3", bytes, connections/2)
	require.True(t, used, "nothing went to port %d", port)
}
