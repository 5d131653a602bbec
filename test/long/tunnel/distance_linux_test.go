package tunnel

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// Addresses are of the range for benchmarks of networks (RFC 2544). Both are this machine,
// and there is roundTrip away.
const (
	here      = "198.18.0.1"
	there     = "198.18.0.2"
	roundTrip = 50 * time.Millisecond
)

// lossPercent of the packets to and from there are dropped.
var lossPercent atomic.Int32

// bytesPerSecond limits the packets to and from there together, behind a queue of queueTime. 0: no limit.
var bytesPerSecond atomic.Int64

const queueTime = 100 * time.Millisecond

// command runs a program with arguments that have no spaces.
func command(tb testing.TB, line string) {
	words := strings.Fields(line)
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	require.NoError(tb, err, "%s: %s", line, out)
}

// distance makes a network device that sends each packet back later, from the address that
// it was for to the address that it came from. So whoever connects there reaches here.
func distance(tb testing.TB) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	require.NoError(tb, err)
	request, err := unix.NewIfreq("far")
	require.NoError(tb, err)
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	require.NoError(tb, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	device := os.NewFile(uintptr(fd), "far") // after the ioctl: it is read only when it is a device
	tb.Cleanup(func() { _ = device.Close() })
	command(tb, "ip addr add "+here+"/30 dev far")
	command(tb, "ip link set far up txqueuelen 20000")
	type delayed struct {
		packet []byte
		due    time.Time
	}
	queue, random := make(chan delayed, 1<<16), rand.New(rand.NewPCG(1, 2))
	go func() {
		defer close(queue)
		for idleAt := time.Now(); ; {
			packet := make([]byte, 2000)
			n, err := device.Read(packet)
			if err != nil {
				return // closed
			}
			if n < 20 || packet[0]>>4 != 4 {
				continue // IPv6 looks for its neighbours
			}
			// Source and destination of IPv4 (RFC 791). Checksums don't depend on the order.
			from, to := [4]byte(packet[12:16]), [4]byte(packet[16:20])
			copy(packet[12:16], to[:])
			copy(packet[16:20], from[:])
			wait := max(time.Until(idleAt), 0)
			if random.Int32N(100) >= lossPercent.Load() && wait < queueTime {
				if rate := bytesPerSecond.Load(); rate > 0 {
					idleAt = time.Now().Add(wait + time.Duration(n)*time.Second/time.Duration(rate))
				}
				queue <- delayed{packet[:n], time.Now().Add(wait + roundTrip/2)}
			}
		}
	}()
	go func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = device.Write(p.packet)
		}
	}()
}
