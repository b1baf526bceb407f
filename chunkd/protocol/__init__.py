"""The chunk format, the RPC messages and the client. Other packages may import only this part of `chunkd`."""
