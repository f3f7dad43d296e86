"""Fills an account of moto, the AWS emulator, with a network and instances, or terminates one.

usage: account.py create ADDRESS...    prints the cloud config and the instances as JSON
       account.py terminate INSTANCE
       account.py targets              prints the first target group of a load balancer, with its targets, as JSON
"""

import json
import sys

import boto3

ZONE = "eu-west-1a"
TAGS = [{"Key": "kubernetes.io/cluster/lab", "Value": "owned"}]
ec2 = boto3.client("ec2")


def create(addresses):
    vpc = ec2.create_vpc(CidrBlock="192.168.0.0/16")["Vpc"]["VpcId"]
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="192.168.0.0/16", AvailabilityZone=ZONE)["Subnet"]["SubnetId"]
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
    ec2.create_route(RouteTableId=table, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway)
    ec2.associate_route_table(RouteTableId=table, SubnetId=subnet)
    group = ec2.create_security_group(GroupName="nodes", Description="nodes", VpcId=vpc)["GroupId"]
    ec2.create_tags(Resources=[subnet, table, group], Tags=TAGS)
    image = ec2.describe_images()["Images"][0]["ImageId"]
    instances = []
    for address in addresses:
        instance = ec2.run_instances(
            ImageId=image,
            InstanceType="m5.large",
            MinCount=1,
            MaxCount=1,
            SubnetId=subnet,
            PrivateIpAddress=address,
            SecurityGroupIds=[group],
            TagSpecifications=[{"ResourceType": "instance", "Tags": TAGS}],
        )["Instances"][0]
        instances.append({"id": instance["InstanceId"], "name": instance["PrivateDnsName"]})
    # With these keys the controller does not ask the instance metadata service.
    config = f"[Global]\nRegion={ZONE[:-1]}\nVPC={vpc}\nSubnetID={subnet}\nKubernetesClusterID=lab\n"
    config += "ClusterServiceLoadBalancerHealthProbeMode=Shared\n"
    return {"config": config, "instances": instances}


match sys.argv[1:]:
    case ["create", *addresses]:
        print(json.dumps(create(addresses)))
    case ["terminate", instance]:
        ec2.terminate_instances(InstanceIds=[instance])
    case ["targets"]:
        balancing = boto3.client("elbv2")
        group = balancing.describe_target_groups()["TargetGroups"][0]
        targets = balancing.describe_target_health(TargetGroupArn=group["TargetGroupArn"])
        print(json.dumps(group | targets, default=str))
    case _:
        sys.exit(__doc__)
