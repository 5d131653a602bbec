version: v2
modules:
  - path: gossip/wire
  - path: tunnel/wire
  - path: tunnel/relay/wire
lint:
  use: [STANDARD]
  except:
    # One file that stands beside its Go package, not under isthmus/wire/v1.
    - PACKAGE_DIRECTORY_MATCH
    # StreamMessage, SessionMessage and PullResponse are named for what they carry.
    - RPC_REQUEST_RESPONSE_UNIQUE
    - RPC_REQUEST_STANDARD_NAME
    - RPC_RESPONSE_STANDARD_NAME
    - SERVICE_SUFFIX
breaking:
  # The generated Go packages are no API. A field may go if its number and its name are reserved.
  use: [WIRE_JSON]
