package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"time"

	"golang.org/x/sys/unix"
)

// capture writes all IPv4 packets that one cluster sends to another to w, in the format of tcpdump, until it is
// killed. It misses none after the first bytes that it writes.
func capture(w io.Writer) error {
	var socket int
	if err := inNetns(underlay(), func() (err error) {
		all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL)) // in network order
		socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, int(all))
		return err
	}); err != nil {
		return err
	}
	const room = 64 << 20 // for what comes while w is slow
	if err := unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, room); err != nil {
		return err
	}
	out := bufio.NewWriter(w)
	const longest, ethernet = 1 << 18, 1
	header := binary.NativeEndian.AppendUint32(nil, 0xa1b2c3d4)
	header = binary.NativeEndian.AppendUint16(header, 2)
	header = binary.NativeEndian.AppendUint16(header, 4)
	for _, field := range []uint32{0, 0, longest, ethernet} {
		header = binary.NativeEndian.AppendUint32(header, field)
	}
	if _, err := out.Write(header); err != nil {
		return err
	}
	frame := make([]byte, longest)
	for {
		if err := out.Flush(); err != nil {
			return err
		}
		n, from, err := unix.Recvfrom(socket, frame, 0)
		if err != nil {
			return err
		}
		// A frame comes in at one port of the bridge, and goes out at another.
		if at, ok := from.(*unix.SockaddrLinklayer); !ok || at.Pkttype == unix.PACKET_OUTGOING || !betweenClusters(frame[:n]) {
			continue
		}
		now, record := time.Now(), []byte(nil)
		for _, field := range []int{int(now.Unix()), now.Nanosecond() / 1000, n, n} {
			record = binary.NativeEndian.AppendUint32(record, uint32(field))
		}
		for _, part := range [][]byte{record, frame[:n]} {
			if _, err := out.Write(part); err != nil {
				return err
			}
		}
	}
}

// betweenClusters reports whether an Ethernet frame goes from 172.30.CLUSTER.x to that of another cluster. The gateway
// is in none.
func betweenClusters(frame []byte) bool {
	if len(frame) < 34 || binary.BigEndian.Uint16(frame[12:]) != unix.ETH_P_IP {
		return false
	}
	from, to := frame[26:30], frame[30:34]
	return from[0] == 172 && from[1] == 30 && to[0] == 172 && to[1] == 30 && from[2] != to[2] && from[2] != 0 && to[2] != 0
}
