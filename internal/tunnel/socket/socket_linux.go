package socket

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// tcpClose and tcpCloseWait are TCP_CLOSE and TCP_CLOSE_WAIT of Linux's net/tcp_states.h.
const tcpClose, tcpCloseWait = 7, 8

// hasPeerClosed reports whether the peer sends no more. A read shows that only after the bytes that are still unread.
func hasPeerClosed(fd uintptr) bool {
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && (info.State == tcpClose || info.State == tcpCloseWait)
}

// Aborted reports whether a connection that can still be written to, and at whose end a
// read has arrived, was reset. The system reports a reset once only: if that was to a
// write, the next read sees an ordinary end.
func Aborted(c Conn) bool {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return false
	}
	info, closed := tcpInfo(tcp)
	return closed || info != nil && info.State == tcpClose
}

// tcpInfo returns the kernel's state of a socket, nil if that is not available.
func tcpInfo(c *net.TCPConn) (info *unix.TCPInfo, closed bool) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, true
	}
	closed = raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) }) != nil
	if err != nil {
		return nil, closed
	}
	return info, closed
}

// AnswersKeepalive reports whether the peer sends data, or acknowledges a TCP keepalive. Another host that has got its address answers with a reset.
func AnswersKeepalive(c Conn) bool {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return false
	}
	// The shortest idle time is a second. The rest allows for one lost probe.
	const idle, timeout, clockTick = time.Second, 2500 * time.Millisecond, 10 * time.Millisecond
	began := time.Now()
	time.Sleep(2 * clockTick) // so that the reply is measurably later
	_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: idle, Interval: idle})
	defer func() { _ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true}) }()

	// Ticks are counted instead of wall time, because a suspended process has not looked.
	for range timeout / clockTick {
		elapsed := time.Since(began)
		info, _ := tcpInfo(tcp)
		if info == nil || info.State == tcpClose {
			return false
		}
		if time.Duration(min(info.Last_ack_recv, info.Last_data_recv))*time.Millisecond+clockTick < elapsed {
			return true
		}
		time.Sleep(clockTick)
	}
	return false
}

// Silence returns how long the peer has sent nothing, and whether it has missed several probes or retransmissions meanwhile. A
// peer that only does not read still answers them.
func Silence(c Conn) (_ time.Duration, missed bool) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return 0, false
	}
	info, _ := tcpInfo(tcp)
	if info == nil {
		return 0, false
	}
	return time.Duration(min(info.Last_ack_recv, info.Last_data_recv)) * time.Millisecond, max(info.Probes, info.Retransmits) >= 2
}

// Mute makes the kernel drop the packets of a connection, or accept them again. A kernel that refuses the filter keeps acknowledging.
func Mute(c Conn, muted bool) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		if muted {
			dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
			_ = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
		} else {
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
		}
	})
}

func limitUnsent(c *net.TCPConn, bytes int) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes) })
	}
}
