//! Generates the gRPC server from `proto`, without `protoc`.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=proto");
    let files = ["janus/v1alpha1/access.proto", "janus/v1alpha1/system.proto"];
    let descriptors = protox::compile(files, ["proto"]).map_err(std::io::Error::other)?;
    tonic_prost_build::configure().build_client(false).build_transport(false).compile_fds(descriptors)
}
