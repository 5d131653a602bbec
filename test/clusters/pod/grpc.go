package main

import (
	"context"
	"log"
	"net"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
)

// grpcServer responds with CLUSTER/POD.
type grpcServer struct {
	testgrpc.UnimplementedTestServiceServer
}

func (grpcServer) UnaryCall(context.Context, *testgrpc.SimpleRequest) (*testgrpc.SimpleResponse, error) {
	return &testgrpc.SimpleResponse{Hostname: os.Getenv("CLUSTER") + "/" + os.Getenv("HOSTNAME")}, nil
}

func serveGRPC(address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	server := grpc.NewServer()
	testgrpc.RegisterTestServiceServer(server, grpcServer{})
	return server.Serve(l)
}

// runGRPCLoad is runLoad with 100 requests a second on one connection.
func runGRPCLoad(address string) {
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	repeat(loadInterval/2, "", func(int) (string, error) {
		ctx, cancel := context.WithTimeout(context.Background(), attempts*queryTimeout)
		defer cancel()
		reply, err := testgrpc.NewTestServiceClient(conn).UnaryCall(ctx, &testgrpc.SimpleRequest{})
		return reply.GetHostname(), err
	})
}
