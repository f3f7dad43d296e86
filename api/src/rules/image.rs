//! The defaults in the name of a container image: Docker Hub as its registry, and `latest` as its tag.

const DOCKER_HUB: &str = "docker.io";

/// The registry that the image name `image` refers to.
pub fn registry(image: &str) -> &str {
    split(image).0
}

/// The name under which a container runtime lists `image`: with its registry, and with either its digest or its tag. For
/// `nginx` that is `docker.io/library/nginx:latest`. The name is not validated.
pub fn full_name(image: &str) -> String {
    let (registry, path) = split(image);
    let is_official = registry == DOCKER_HUB && !path.contains('/');
    let library = if is_official { "library/" } else { "" };
    let repository = path.split([':', '@']).next().unwrap_or(path);
    let version = match (path.find('@'), path.find(':')) {
        (Some(start), _) | (None, Some(start)) => &path[start..],
        (None, None) => ":latest",
    };
    format!("{registry}/{library}{repository}{version}")
}

/// Splits an image name into its registry and the rest.
fn split(image: &str) -> (&str, &str) {
    match image.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => (DOCKER_HUB, image),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_name_has_a_registry_and_either_a_tag_or_a_digest() {
        for (image, expected) in [
            ("nginx", "docker.io/library/nginx:latest"),
            ("docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("team/app", "docker.io/team/app:latest"),
            ("localhost:5000/app", "localhost:5000/app:latest"),
            ("example.com/app:1@sha256:00", "example.com/app@sha256:00"),
        ] {
            assert_eq!(full_name(image), expected);
        }
    }
}
