//! Kubernetes' CEL libraries for IP addresses, CIDR ranges and URLs. IPv6 zones and IPv4-mapped addresses are refused.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use corten_syntax::formats::is_uri;
use corten_syntax::quote::quote;
use corten_syntax::url::Url;
use ipnet::IpNet;

use super::{Args, Function, function, method};
use crate::cost::Cost;
use crate::error::{Result, failed, no_overload};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    function("ip", "string -> IP", |args| {
        parse_ip(args.str(0)?).map(Value::Ip)
    })
    .cost(Cost::Scan),
    function("isIP", "string -> bool", |args| {
        Ok(parse_ip(args.str(0)?).is_ok().into())
    })
    .cost(Cost::Scan),
    function("ip.isCanonical", "string -> bool", |args| {
        Ok((parse_ip(args.str(0)?)?.to_string() == args.str(0)?).into())
    })
    .cost(Cost::ScanTwice),
    method("family", "IP -> int", |args| {
        Ok(Value::Int(if ip(args, 0)?.is_ipv4() { 4 } else { 6 }))
    }),
    method("isUnspecified", "IP -> bool", |args| {
        Ok(ip(args, 0)?.is_unspecified().into())
    }),
    method("isLoopback", "IP -> bool", |args| {
        Ok(ip(args, 0)?.is_loopback().into())
    }),
    method("isLinkLocalMulticast", "IP -> bool", |args| {
        Ok(is_link_local_multicast(ip(args, 0)?).into())
    }),
    method("isLinkLocalUnicast", "IP -> bool", |args| {
        Ok(is_link_local_unicast(ip(args, 0)?).into())
    }),
    method("isGlobalUnicast", "IP -> bool", |args| {
        Ok(is_global_unicast(ip(args, 0)?).into())
    }),
    function("cidr", "string -> CIDR", |args| {
        parse_cidr(args.str(0)?).map(Value::Cidr)
    })
    .cost(Cost::Scan),
    function("isCIDR", "string -> bool", |args| {
        Ok(parse_cidr(args.str(0)?).is_ok().into())
    })
    .cost(Cost::Scan),
    method(
        "containsIP",
        "CIDR, string -> bool; CIDR, IP -> bool",
        contains_ip,
    )
    .cost(Cost::ContainsIp),
    method(
        "containsCIDR",
        "CIDR, string -> bool; CIDR, CIDR -> bool",
        contains_cidr,
    )
    .cost(Cost::ContainsCidr),
    method("ip", "CIDR -> IP", |args| {
        Ok(Value::Ip(cidr(args, 0)?.addr()))
    }),
    method("masked", "CIDR -> CIDR", |args| {
        Ok(Value::Cidr(cidr(args, 0)?.trunc()))
    }),
    method("prefixLength", "CIDR -> int", |args| {
        Ok(Value::Int(cidr(args, 0)?.prefix_len().into()))
    }),
    function("url", "string -> URL", parse_url).cost(Cost::Transform),
    function("isURL", "string -> bool", is_url),
    method("getScheme", "URL -> string", |args| {
        Ok(url(args)?.scheme.as_str().into())
    })
    .cost(Cost::UrlPart(1)),
    method("getHost", "URL -> string", |args| {
        Ok(url(args)?.host.as_str().into())
    })
    .cost(Cost::UrlPart(1)),
    method("getHostname", "URL -> string", |args| {
        Ok(url(args)?.hostname_and_port().0.into())
    })
    .cost(Cost::UrlPart(1)),
    method("getPort", "URL -> string", |args| {
        Ok(url(args)?.hostname_and_port().1.into())
    })
    .cost(Cost::UrlPart(1)),
    method("getEscapedPath", "URL -> string", |args| {
        Ok(url(args)?.escaped_path.as_str().into())
    })
    .cost(Cost::UrlPart(3)),
    method("getQuery", "URL -> map(string, list(string))", query).cost(Cost::UrlPart(1)),
];

fn parse_ip(text: &str) -> Result<IpAddr> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip.to_canonical() == ip => Ok(ip),
        Ok(_) => Err(failed(format!(
            "IPv4-mapped IPv6 address {} is not allowed",
            quote(text)
        ))),
        Err(error) => Err(failed(format!(
            "IP Address {} parse error during conversion from string: {error}",
            quote(text)
        ))),
    }
}

fn parse_cidr(text: &str) -> Result<IpNet> {
    let parsed = text.split_once('/').and_then(|(address, digits)| {
        let length = digits
            .parse::<u8>()
            .ok()
            .filter(|length| length.to_string() == digits)?;
        IpNet::new(parse_ip(address).ok()?, length).ok()
    });
    parsed.ok_or_else(|| {
        failed(format!(
            "network address parse error during conversion from string: {}",
            quote(text)
        ))
    })
}

fn ip(args: &Args<'_, '_>, position: usize) -> Result<IpAddr> {
    match args.values[position] {
        Value::Ip(ip) => Ok(ip),
        _ => Err(no_overload()),
    }
}

fn cidr(args: &Args<'_, '_>, position: usize) -> Result<IpNet> {
    match args.values[position] {
        Value::Cidr(cidr) => Ok(cidr),
        _ => Err(no_overload()),
    }
}

fn contains_ip<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let other = args.values[1]
        .as_str()
        .map_or_else(|| ip(args, 1), parse_ip)?;
    Ok(cidr(args, 0)?.contains(&other).into())
}

fn contains_cidr<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let other = args.values[1]
        .as_str()
        .map_or_else(|| cidr(args, 1), parse_cidr)?;
    Ok(cidr(args, 0)?.contains(&other).into())
}

fn is_link_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => matches!(ip.octets(), [224, 0, 0, _]),
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_link_local_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Whether `ip` is a global unicast address. Private ranges count as global, as in Go's `netip`.
fn is_global_unicast(ip: IpAddr) -> bool {
    !(ip.is_unspecified()
        || ip.is_loopback()
        || ip.is_multicast()
        || is_link_local_unicast(ip)
        || ip == Ipv4Addr::BROADCAST)
}

fn is_url<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let text = args.str(0)?;
    args.meter
        .allocate(text.len())
        .map(|()| is_uri(text).into())
}

fn parse_url<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let url = Url::parse(args.str(0)?).map_err(|error| {
        failed(format!(
            "URL parse error during conversion from string: {error}"
        ))
    })?;
    Ok(Value::Url(Arc::new(url)))
}

fn url<'c>(args: &Args<'c, '_>) -> Result<&'c Url> {
    match &args.values[0] {
        Value::Url(url) => Ok(url),
        _ => Err(no_overload()),
    }
}

fn query<'a>(args: &mut Args<'_, 'a>) -> Result<Value<'a>> {
    let url = url(args)?;
    args.meter.allocate_values(url.byte_len())?;
    let parameters = url.query_parameters();
    let list = |values: &[String]| {
        values
            .iter()
            .map(|value| Value::from(value.as_str()))
            .collect()
    };
    Ok(Value::map(
        parameters
            .iter()
            .map(|(name, values)| (name.as_str(), list(values))),
        None,
    ))
}
